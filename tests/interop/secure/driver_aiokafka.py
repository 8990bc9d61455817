"""aiokafka against the secured node. It does not implement re-authentication."""

import asyncio
import io
import logging
import os

import secured
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.abc import AbstractTokenProvider
from aiokafka.errors import KafkaError
from aiokafka.helpers import create_ssl_context
from checks import Failed, expect, run, unique
from secured import PREFIX, USERS, VALUES, WRONG_PASSWORD, expect_text, named, path


class Issuer(AbstractTokenProvider):
    def __init__(self, fetch):
        self.fetch = fetch

    async def token(self):
        return await asyncio.to_thread(self.fetch)


LOG = io.StringIO()
CERTIFICATE = {
    "bootstrap_servers": secured.SSL_BOOTSTRAP,
    "security_protocol": "SSL",
    "ssl_context": create_ssl_context(
        cafile=path("ca.crt"), certfile=path("certificate-user.crt"), keyfile=path("certificate-user.key")
    ),
}
SASL_SSL = {
    "bootstrap_servers": secured.SASL_BOOTSTRAP,
    "security_protocol": "SASL_SSL",
    "ssl_context": create_ssl_context(cafile=path("ca.crt")),
}


def bearer(fetch):
    return SASL_SSL | {"sasl_mechanism": "OAUTHBEARER", "sasl_oauth_token_provider": Issuer(fetch)}


def sasl(mechanism, password=None):
    user, correct = USERS[mechanism]
    login = {"sasl_mechanism": mechanism, "sasl_plain_username": user, "sasl_plain_password": password or correct}
    return SASL_SSL | login


async def round_trip(config):
    topic = unique(PREFIX)
    async with AIOKafkaProducer(**config, enable_idempotence=True) as producer:
        await asyncio.gather(*[await producer.send(topic, value) for value in VALUES])
    options = {"group_id": topic, "auto_offset_reset": "earliest", "enable_auto_commit": False}
    async with AIOKafkaConsumer(topic, **config, **options) as consumer:
        expect([(await consumer.getone()).value for _ in VALUES], VALUES, "records")
        await consumer.commit()
        expect(await consumer.committed(TopicPartition(topic, 0)), len(VALUES), "committed offset")


async def rejected(config):
    """The client raises a generic error and logs the cause."""
    start = LOG.tell()
    producer = AIOKafkaProducer(**config)
    try:
        await producer.start()
    except KafkaError:
        expect_text(LOG.getvalue()[start:], "Authentication failed")
    else:
        raise Failed("the login succeeded")
    finally:
        await producer.stop()


def complete(function, config):
    asyncio.run(asyncio.wait_for(function(config), 90))


CHECKS = [
    named("produces and consumes with a client certificate", complete, round_trip, CERTIFICATE),
    *(named(f"produces and consumes with {one}", complete, round_trip, sasl(one)) for one in USERS),
    named("produces and consumes with OAUTHBEARER", complete, round_trip, bearer(secured.token)),
    *(named(f"reports a wrong {one} password", complete, rejected, sasl(one, WRONG_PASSWORD)) for one in USERS),
]
# Kafka sends an error challenge, which this client takes for a success.
if os.environ["SYSTEM"] != "kafka":
    CHECKS.append(named("reports an unsigned token", complete, rejected, bearer(secured.unsigned_token)))

if __name__ == "__main__":
    logging.basicConfig(stream=LOG)
    run("aiokafka", CHECKS)
