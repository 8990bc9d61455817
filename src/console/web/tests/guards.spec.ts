/** The checks that protect the console on an unsecured cluster too. */

import { once } from "node:events";
import { createServer, type OutgoingHttpHeaders, request as send } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import { expect, test, unique } from "./harness";

/** A request with headers that Playwright would replace. It sends no body. */
async function call(
  url: string,
  headers: OutgoingHttpHeaders,
  method = "GET",
): Promise<{ status: number; body: string }> {
  const request = send(url, { method, headers, agent: false });
  request.flushHeaders();
  const [response] = await once(request, "response");
  const body = await text(response);
  request.on("error", () => undefined).destroy();
  return { status: response.statusCode, body };
}

test("foreign hosts and cross-site requests are rejected, except by probes", async ({
  cluster,
}) => {
  const [origin] = cluster.origins;
  const routes = ["/", "/console/", "/console/assets/console.js", "/api/v1/session"];
  for (const [headers, cause] of [
    [{ Host: "rebound.test" }, "ottla.console.allowed.hosts"],
    [{ Origin: "http://other.test" }, "cross-site"],
    [{ "Sec-Fetch-Site": "same-site" }, "cross-site"],
  ] as const) {
    for (const path of [...routes, "/api/v1/topics", "/console/oidc/start"]) {
      const expected = { status: 403, body: expect.stringContaining(cause) };
      expect(await call(origin + path, headers), path).toEqual(expected);
    }
    for (const path of ["/healthz", "/readyz"]) {
      expect((await call(origin + path, headers)).status, path).toBe(200);
    }
    // The browser hides the response from another site, unless DNS rebinding makes it the same site.
    expect((await call(`${origin}/metrics`, headers)).status).toBe("Host" in headers ? 403 : 200);
    expect((await call(`${origin}/unknown`, headers)).status).toBe(404);
  }
  for (const [method, path] of [
    ["POST", "/topics/orders/record-deletion"],
    ["POST", "/topics/orders/records/resend"],
    ["POST", "/cluster/elections"],
    ["PUT", "/cluster/configs"],
    ["DELETE", "/cluster/nodes/99?confirm=99"],
  ]) {
    const response = await call(cluster.api(path), { Origin: "http://other.test" }, method);
    expect(response, path).toEqual({ status: 403, body: expect.stringContaining("cross-site") });
  }
  expect((await call(cluster.api("/topics"), { Host: "localhost:1" })).status).toBe(200);
});

test("another site can link to a page, but cannot use the API", async ({ page, cluster }) => {
  const link = cluster.url("/topics");
  const site = createServer((_, response) => {
    response.writeHead(200, { "content-type": "text/html" });
    response.end(`<a href="${link}">Topics</a><a href="${cluster.api("/topics")}">API</a>`);
  });
  await once(site.listen(0, "127.0.0.1"), "listening");
  try {
    const home = `http://localhost:${(site.address() as AddressInfo).port}/`;
    await page.goto(home);
    const response = page.waitForResponse(cluster.api("/topics"));
    await page.getByRole("link", { name: "API" }).click();
    expect((await response).status()).toBe(403);
    await page.waitForURL(cluster.api("/topics"));

    await page.goto(home);
    await page.getByRole("link", { name: "Topics" }).click();
    await expect(page.getByRole("heading", { name: "Topics", level: 1 })).toBeVisible();
  } finally {
    site.close();
    site.closeAllConnections();
  }
});

test("responses have security headers, and errors are JSON", async ({ request, cluster }) => {
  const home = await request.get(cluster.origins[0]);
  expect(home.url()).toBe(cluster.url());
  expect(home.headers()).toMatchObject({
    "content-security-policy": expect.stringContaining("default-src 'none'; script-src 'self';"),
    "x-content-type-options": "nosniff",
    "cache-control": "no-cache",
  });
  const headers = { "If-None-Match": home.headers().etag };
  expect((await call(cluster.url("/topics/a/b"), headers)).status).toBe(304);
  const session = await request.get(cluster.api("/session"));
  expect(session.headers()["cache-control"]).toBe("no-store");
  expect(await session.json()).toMatchObject({ login_required: false, authenticated: false });

  for (const [method, path, status] of [
    ["GET", "/unknown/route", 404],
    ["PATCH", "/topics", 405],
  ] as const) {
    const response = await request.fetch(cluster.api(path), { method });
    expect(response.status()).toBe(status);
    expect((await response.json()).error).toContain("openapi.json");
  }
});

test("the API reads large bodies up to its limit", async ({ request, cluster }) => {
  const name = unique("padded");
  const data = Buffer.from(JSON.stringify({ name }) + " ".repeat(1 << 20));
  const headers = { "Content-Type": "application/json" };
  expect((await request.post(cluster.api("/topics"), { data, headers })).status()).toBe(200);
  await cluster.ottla(["topic", "delete", name]);

  const oversized = { ...headers, "Content-Length": (8 << 20) + 1 };
  const expected = { status: 413, body: expect.stringContaining("8 MiB") };
  expect(await call(cluster.api("/topics"), oversized, "POST")).toEqual(expected);
});
