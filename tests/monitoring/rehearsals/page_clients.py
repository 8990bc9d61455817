"""The rehearsals of docs/runbooks/clients.md, except those that share a fault with another page."""

from checks import expect
from confluent_kafka import Consumer, KafkaException, TopicPartition
from incident import (
    Incident,
    create_topic,
    must,
    rehearsal,
    repeated,
    shell,
    traffic,
    write,
)
from ledger import ShareReader
from topics import CLIENT, read


@rehearsal("HighErrorRate")
def oversized_records(incident: Incident) -> None:
    """a client's records are too large, until the topic allows them"""
    incident.start()
    create_topic("orders", [1], configs={"max.message.bytes": "1000"})
    with traffic("orders", 2000):
        runbook = incident.await_alert("HighErrorRate", api="Produce")
        expect("MESSAGE_TOO_LARGE" in runbook.run("rate("), True, "whether the query names the error")
        runbook.run("connection list")
        must("ottla config unset --topic orders max.message.bytes")
        incident.await_end()


def commit_is_accepted(group: str) -> bool:
    consumer = Consumer(CLIENT | {"group.id": group})
    try:
        consumer.commit(offsets=[TopicPartition("orders", 0, 0)], asynchronous=False)
    except KafkaException:
        return False
    finally:
        consumer.close()
    return True


@rehearsal("BudgetNearlyUsed", "BudgetRejects")
def exhausted_budget(incident: Incident) -> None:
    """a client creates groups until their offsets exhaust the budget, which is then raised"""
    incident.start({"ottla.budget.offsets.bytes": "16384"})
    create_topic("orders", [1])
    rejected = next(group for group in (f"report-{index}" for index in range(500)) if not commit_is_accepted(group))
    incident.await_alert("BudgetNearlyUsed", budget="offsets")
    with repeated(lambda: commit_is_accepted(rejected), 1):
        incident.await_alert("BudgetRejects", budget="offsets").run("doctor", "journalctl", "config set")
        incident.await_end()
    expect(commit_is_accepted("another"), True, "whether a new group can commit")


@rehearsal("GroupFallsBehind")
def stopped_consumers(incident: Incident) -> None:
    """a group has no members while its topic grows, and is deleted"""
    incident.start()
    create_topic("orders", [1])
    write("orders", 12_000)
    must("ottla consume orders --group billing --from-beginning --max-records 100")
    with traffic("orders"):
        incident.await_alert("GroupFallsBehind", group="billing").run("group describe", "topic damage", "quota check", "group delete")
        incident.await_end()


@rehearsal("DeadLettersPending", "DeadLettersSkipped")
def dead_letters(incident: Incident) -> None:
    """a dead-letter topic is missing, and later rejects a letter"""
    incident.start()
    create_topic("jobs", [1])
    ShareReader.configure("workers")
    must("ottla config set --group workers errors.deadletterqueue.topic.name=dlq.jobs")

    def reject_a_record() -> None:
        write("jobs", 1)
        must("ottla consume jobs --share-group workers --reject --max-records 1")

    reject_a_record()
    incident.await_alert("DeadLettersPending", group="workers").run("journalctl", "topic create")
    read("dlq.jobs", 1)
    incident.await_end()
    must("ottla config set --brokers ottla.share.dead.letter.timeout.ms=900000")
    must("ottla config set --topic dlq.jobs max.message.bytes=100")
    reject_a_record()
    incident.await_alert("DeadLettersSkipped", reason="rejected").run("journalctl", "consume", "config unset")
    reject_a_record()
    read("dlq.jobs", 2)


@rehearsal("ShareStateUnavailable", nodes=3)
def share_state(incident: Incident) -> None:
    """the topic of the share groups' state falls below min.insync.replicas, until a node is started"""
    incident.start({"share.coordinator.state.topic.min.isr": "3", "share.coordinator.write.timeout.ms": "1000"})
    create_topic("jobs", [1])
    ShareReader.configure("workers")
    write("jobs", 1)
    must("ottla consume jobs --share-group workers --max-records 1")
    incident.kill(3)
    with traffic("jobs"), repeated(lambda: shell("timeout 10 ottla consume jobs --share-group workers")):
        runbook = incident.await_alert("ShareStateUnavailable")
        runbook.run("topic describe")
        runbook.run("systemctl start", node=3)
        incident.await_end()
