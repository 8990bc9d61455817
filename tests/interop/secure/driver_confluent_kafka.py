"""confluent-kafka (librdkafka) against the secured node."""

import logging
import os
import time

import secured
from checks import deadline, expect, run, unique
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from secured import PREFIX, USERS, VALUES, WRONG_PASSWORD, expect_text, named, path

SASL_SSL = {
    "bootstrap.servers": secured.SASL_BOOTSTRAP,
    "security.protocol": "SASL_SSL",
    "ssl.ca.location": path("ca.crt"),
}
OIDC = SASL_SSL | {
    "sasl.mechanism": "OAUTHBEARER",
    "sasl.oauthbearer.method": "oidc",
    "sasl.oauthbearer.client.id": "oauth-client",
    "sasl.oauthbearer.client.secret": os.environ["OAUTH_SECRET"],
    "sasl.oauthbearer.scope": "kafka",
    "sasl.oauthbearer.token.endpoint.url": secured.TOKEN_URL,
}


def certificate(name):
    return {
        "bootstrap.servers": secured.SSL_BOOTSTRAP,
        "security.protocol": "SSL",
        "ssl.ca.location": path("ca.crt"),
        "ssl.certificate.location": path(f"{name}.crt"),
        "ssl.key.location": path(f"{name}.key"),
    }


def sasl(mechanism, password=None):
    user, correct = USERS[mechanism]
    return SASL_SSL | {"sasl.mechanism": mechanism, "sasl.username": user, "sasl.password": password or correct}


def bearer(token):
    # The client is given a later expiry, so that it sends even an expired token.
    return SASL_SSL | {"sasl.mechanism": "OAUTHBEARER", "oauth_cb": lambda _: (token(), time.time() + 600)}


def send(producer, topic, values):
    """Returns the error of each record, or None."""
    errors = []
    for value in values:
        producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error))
    expect(producer.flush(90), 0, "undelivered records")
    return errors


def round_trip(config):
    topic = unique(PREFIX)
    expect(send(Producer(config | {"enable.idempotence": True}), topic, VALUES), [None] * len(VALUES), "errors")
    consumer = Consumer(config | {"group.id": topic, "auto.offset.reset": "earliest", "enable.auto.commit": False})
    try:
        consumer.subscribe([topic])
        values, in_time = [], deadline(90)
        while len(values) < len(VALUES):
            values += [record.error() or record.value() for record in consumer.consume(len(VALUES), 0.1)]
            in_time("all records")
        expect(values, VALUES, "records")
        consumer.commit(asynchronous=False)
        expect(consumer.committed([TopicPartition(topic, 0)], 60)[0].offset, len(VALUES), "committed offset")
    finally:
        consumer.close()


def rejected(config, text, code=KafkaError._AUTHENTICATION):
    errors = []
    producer = Producer(config | {"error_cb": errors.append, "log_level": 0})
    in_time = deadline(90)
    while not (matching := [error for error in errors if error.code() == code]):
        producer.poll(0.05)
        in_time(f"error {code} among {errors}")
    expect_text(matching[0], text)


def denied():
    errors = send(Producer(sasl("PLAIN") | {"log_level": 0}), "forbidden", [b"value"])
    expect([error and error.code() for error in errors], [KafkaError.TOPIC_AUTHORIZATION_FAILED], "errors")


def reauthenticates():
    lines, errors = [], []
    logger = logging.getLogger("librdkafka")
    logger.setLevel(logging.DEBUG)
    logger.handle = lambda record: lines.append(record.getMessage())
    config = {"bootstrap.servers": os.environ["REAUTH_BOOTSTRAP"], "debug": "broker", "error_cb": errors.append}
    producer, topic, in_time = Producer(sasl("SCRAM-SHA-256") | config, logger=logger), unique(PREFIX), deadline(90)
    while sum("UP -> REAUTH" in line for line in lines) < 2:
        expect(send(producer, topic, [b"value"]), [None], "errors")
        producer.poll(0.05)
        in_time("two re-authentications")
    expect(send(producer, topic, [b"value"]), [None], "errors")
    expect([error for error in errors if error.code() == KafkaError._AUTHENTICATION], [], "authentication errors")


FOREIGN_CA = sasl("PLAIN") | {"ssl.ca.location": path("foreign-ca.crt")}
CHECKS = [
    named("produces and consumes with a client certificate", round_trip, certificate("certificate-user")),
    *(named(f"produces and consumes with {one}", round_trip, sasl(one)) for one in USERS),
    named("produces and consumes with OAUTHBEARER", round_trip, OIDC),
    *(named(f"reports a wrong {one} password", rejected, sasl(one, WRONG_PASSWORD), "failed") for one in USERS),
    named("reports an expired token", rejected, bearer(lambda: secured.token("expired-client")), "invalid_token"),
    named("reports an unsigned token", rejected, bearer(secured.unsigned_token), "invalid_token"),
    named("reports a node certificate from a foreign CA", rejected, FOREIGN_CA, "verify failed", KafkaError._SSL),
    named("reports a topic without an ACL", denied),
    named("re-authenticates", reauthenticates),
]

if __name__ == "__main__":
    run("confluent-kafka", CHECKS)
