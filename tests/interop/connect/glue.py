"""Serves moto's imitation of AWS Glue on loopback, and adds the check of `VersionId` that it lacks."""

import io
import json
import logging
import os
import site
import threading
from collections import Counter
from collections.abc import Callable, Iterable

from lakes import STORE, Lake
from support import Json

# These packages have an environment of their own, because no other suite needs them.
site.addsitedir(os.environ["GLUE_PACKAGES"])
from moto.moto_server.werkzeug_app import create_backend_app
from pyiceberg.catalog.glue import GlueCatalog
from werkzeug.serving import make_server
from werkzeug.test import EnvironBuilder
from werkzeug.wrappers import Request, Response

for logger in ("werkzeug", "pyiceberg"):
    logging.getLogger(logger).setLevel(logging.ERROR)


class Glue:
    """One request runs at a time. Every fourth update of the database `lossy` loses its response."""

    def __init__(self) -> None:
        self.moto, self.lock = create_backend_app("glue"), threading.Lock()
        self.counts: Counter[str] = Counter()
        server = make_server("127.0.0.1", 0, self.serve, threaded=True)
        self.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, daemon=True).start()

    def serve(self, environ: dict[str, Json], start: Callable[..., Json]) -> Iterable[bytes]:
        request = Request(environ)
        with self.lock:
            response = self.respond(request, request.headers["X-Amz-Target"], json.loads(request.get_data()))
        return response(environ, start)

    def forward(self, request: Request, target: str, body: Json) -> Response:
        headers = {"Authorization": request.headers["Authorization"], "X-Amz-Target": target}
        stream, kind = io.BytesIO(json.dumps(body).encode()), request.content_type
        call = EnvironBuilder("/", self.url, method="POST", headers=headers, input_stream=stream, content_type=kind)
        return Response.from_app(self.moto, call.get_environ(), buffered=True)

    def respond(self, request: Request, target: str, body: Json) -> Response:
        if target != "AWSGlue.UpdateTable":
            return self.forward(request, target, body)
        name = {"DatabaseName": body["DatabaseName"], "Name": body["TableInput"]["Name"]}
        current = json.loads(self.forward(request, "AWSGlue.GetTable", name).get_data())
        if body["VersionId"] != current["Table"]["VersionId"]:
            self.counts["conflicts"] += 1
            return Response(json.dumps({"__type": "ConcurrentModificationException"}), 400)
        response = self.forward(request, target, body)
        # PyIceberg would repeat the request, and take the conflict for a failure.
        if body["DatabaseName"] == "lossy" and "Boto" not in request.user_agent.string:
            self.counts["updates"] += 1
            if self.counts["updates"] % 4 == 0:
                self.counts["lost"] += 1
                return Response(status=504)
        return response

    def lake(self, namespace: str, region: str = "us-east-1") -> Lake:
        """The namespace need not exist."""
        lake = Lake("hadoop")
        lake.namespace = namespace
        lake.properties = STORE | {"type": "glue", "glue.endpoint": self.url, "warehouse": "s3://test/glue"}
        lake.properties["client.region"] = region
        keys = {f"glue.{name}": STORE[f"s3.{name}"] for name in ("access-key-id", "secret-access-key")}
        lake.catalog = GlueCatalog("test", **lake.properties, **keys)
        return lake
