// Follows docs/links/migration.md, and checks both clusters after each step.

import static org.apache.kafka.common.IsolationLevel.READ_COMMITTED;
import static org.apache.kafka.common.IsolationLevel.READ_UNCOMMITTED;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.errors.ApiException;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.record.TimestampType;
import org.apache.kafka.common.resource.ResourceType;

final class MigrationChecks extends Checks {
    private static final String KAFKA = System.getenv("KAFKA");
    private static final Path DIRECTORY = LinkCommands.DIRECTORY;
    private static final String BILLING_PASSWORD = unique("billing");
    private static final Map<String, Object> BILLING = LinkedCluster.login("billing", BILLING_PASSWORD);
    private static final Set<String> MIRRORED = Set.of("_schemas", "append-time", "codecs", "compacted", "expired",
            "large", "orders", "transactions", "trimmed");
    private static final TopicPartition ORDERS = new TopicPartition("orders", 0);

    private final LinkedCluster kafka;
    private final LinkedCluster ottla;
    private final LinkCommands commands;
    private final SourceData data;
    private final MirrorComparison compare;
    /** Moves before the promotion, and then back to Kafka. */
    private final MovingGroup billing = new MovingGroup("billing", "classic", "orders");
    private final MovingGroup audit = new MovingGroup("audit", "classic", "orders");
    private final MovingGroup shipping = new MovingGroup("shipping", "consumer", "orders");

    MigrationChecks(LinkedCluster kafka, LinkedCluster ottla, LinkCommands commands) {
        this.kafka = kafka;
        this.ottla = ottla;
        this.commands = commands;
        data = new SourceData(kafka);
        compare = new MirrorComparison(kafka, ottla);
    }

    private static LinkDriver.Named check(String name, Check check) {
        return LinkDriver.check(name, check);
    }

    void migrate() throws Exception {
        LinkDriver.required(
                check("Kafka has the topics, and three groups have read a part of one", this::prepareSource),
                check("guide: a user with the least rights", () -> commands.guide("Create a user for the link")));
        LinkDriver.stage(
                check("a wrong password is reported", () -> rejectsSource(KAFKA, "wrong-password", System.getenv("LINK_PASSWORD"),
                        System.getenv("WRONG_PASSWORD"), "authentication failed", KAFKA)),
                check("an untrusted certificate is reported", () -> rejectsSource(KAFKA, "untrusted",
                        "ssl.truststore.location=" + System.getenv("TRUSTSTORE") + "\nssl.truststore.password="
                                + System.getenv("TRUSTSTORE_PASSWORD"),
                        "ssl.truststore.location=foreign-ca.crt", "not signed by a trusted CA")),
                check("an unreachable source is reported", this::unreachable),
                check("a link to the cluster itself is rejected", () -> LinkCommands.rejected("link create itself --source "
                        + System.getenv("OTTLA") + " --source-config ottla/client.properties", "cannot link to itself")),
                check("a local topic of the same name is reported, and left alone", this::existingTopic),
                check("guide: the dry run lists topics, sizes and groups, and creates nothing", this::dryRun));
        LinkDriver.required(
                check("guide: the link mirrors the selected topics", this::createLink),
                check("guide: a user and its transactional ID", this::createUser));
        LinkDriver.stage(
                check("all codecs, headers, nulls and timestamps are identical", this::codecs),
                check("LogAppendTime is identical", () -> {
                    compare.identical("append-time", 40, 40);
                    expect(ottla.read("append-time", READ_UNCOMMITTED).get(0).timestampType(),
                            TimestampType.LOG_APPEND_TIME, "the timestamp type");
                }),
                check("a record above max.message.bytes is identical", () -> compare.identical("large", 3, 3)),
                check("a compacted topic has the same gaps and tombstones", () -> compacted("compacted", 50)),
                check("so has one whose tombstones and markers expired", () -> compacted("expired", 46)),
                check("committed, aborted and open transactions are identical", this::transactions),
                check("trimmed and empty partitions have the same offsets", () -> compare.identical("trimmed", 15, 15)),
                check("new topics, partitions, configs and the log start offset follow", this::follows),
                check("added and removed ACLs follow, but only those of mirrored topics and groups", this::acls),
                check("guide: the schema has its ID in a read-only registry", this::schemas),
                check("a mirror rejects writes with a clear error", this::readOnly),
                check("only a cluster administrator creates links", () -> LinkCommands.rejected("link create denied --source "
                        + KAFKA + " --source-config link.properties --command-config billing.properties", "User:billing", "Alter")));
        LinkDriver.stage(
                check("guide: the link is active and has no lag", () -> {
                    LinkCommands.awaitHealthy("kafka");
                    LinkCommands.mentions(commands.guide("Watch the lag"), "active", "orders", "copying");
                }),
                check("guide: a group moves to the mirror, and back to Kafka", this::moveAndRollBack),
                check("promote waits for a producer; guide: one topic is promoted", this::promoteOneTopic),
                check("promote waits for a group that is active on Kafka",
                        () -> notPromoted("orders", "100ms", "shipping", "still has members")),
                check("no secret is in any output, log or data file", this::secretsOfActiveLink));
        LinkDriver.required(check("guide: the link is promoted, and the end offsets are equal", this::promote));
        LinkDriver.stage(
                check("a classic group resumes without a gap or a repeat", () -> audit.resumeToEnd(ottla)),
                check("a KIP-848 group resumes without a gap or a repeat", () -> shipping.resumeToEnd(ottla)),
                check("the registry skips a block after the mirrored IDs", () -> expect(LinkCommands.json(
                        "schema register payments-value payment.avsc").get("id").asInt()
                        > SourceData.SCHEMA_ID + 100_000, true, "the ID is beyond the block")));
        LinkDriver.stage(
                check("idempotent and transactional producers continue the offsets", this::produce),
                check("the source's transactional ID works, and its aborted records stay hidden", this::sameTransactionalId));
    }

    void finish() throws Exception {
        LinkDriver.stage(check("guide: deleting the link keeps topics and ACLs, and every command has run", () -> {
            commands.guide("Delete the link");
            LinkCommands.rejected("link describe kafka", "kafka");
            expect(ottla.topics().containsAll(MIRRORED), true, "the topics remain");
            expect(ottla.acls().containsAll(SourceData.COPIED_ACLS), true, "the ACLs remain");
            commands.expectWholeGuide();
        }));
        LinkDriver.stage(check("no secret is in any output, log or data file at the end", this::secrets));
    }

    private void prepareSource() throws Exception {
        LinkDriver.concurrently(data.writers());
        LinkDriver.concurrently(List.of(billing, audit, shipping).stream().<Check>map(group -> () -> {
            group.join(kafka, Map.of());
            group.read(130);
            if (group != shipping) {
                group.leave();
            }
        }).toList());
    }

    /** Creates a link with a copy of link.properties in which one text is replaced. */
    private static void rejectsSource(String source, String name, String from, String to, String... texts) throws Exception {
        String properties = Files.readString(DIRECTORY.resolve("link.properties"));
        LinkCommands.mentions(properties, from);
        Files.writeString(DIRECTORY.resolve(name + ".properties"), properties.replace(from, to));
        LinkCommands.rejected("link create " + name + " --source " + source + " --source-config " + name + ".properties", texts);
    }

    private void unreachable() throws Exception {
        String address = "127.0.0.1:" + System.getenv("CLOSED_PORT");
        LinkCommands.rejected("link create unreachable --timeout 5s --source " + address, "cannot reach", address);
    }

    private void existingTopic() throws Exception {
        ottla.admin.createTopics(List.of(new NewTopic("scratch.taken", 1, (short) 1))).all().get();
        String create = "link create taken --source " + KAFKA + " --source-config link.properties --topics scratch.taken";
        LinkCommands.rejected(create + " --dry-run", "scratch.taken", "exists");
        LinkCommands.rejected(create, "scratch.taken", "exists");
        ottla.write(new TopicPartition("scratch.taken", 0), "local", 1);
    }

    private void dryRun() throws Exception {
        LinkCommands.mentions(commands.guide("Do a dry run"), "orders", "_schemas", "shipping");
        var plan = LinkCommands.json("link create plan --source " + KAFKA + " --source-config link.properties --dry-run"
                + " --topics large,trimmed");
        expect(LinkCommands.named(plan.get("topics"), "large").get("size_bytes").asLong(),
                Files.size(kafka.logDirectories.get(0).resolve("large-0/00000000000000000000.log")), "the size of large");
        expect(LinkCommands.named(plan.get("topics"), "trimmed").get("offsets").asInt(), 15, "the offsets of trimmed");
        expect(ottla.topics().stream().filter(MIRRORED::contains).toList(), List.of(), "mirror topics");
    }

    private void createLink() throws Exception {
        expect(LinkCommands.json("link list").size(), 0, "links after the rejected commands and dry runs");
        commands.guide("Create the link");
        LinkCommands.ottla("link alter kafka --sync-interval 500ms");
        until(() -> ottla.topics().containsAll(MIRRORED), "the mirror topics");
        Set<String> mirrors = new TreeSet<>();
        LinkCommands.json("link describe kafka").get("topics").forEach(topic -> mirrors.add(topic.get("name").asText()));
        expect(mirrors, MIRRORED, "the link's topics");
    }

    private void createUser() throws Exception {
        Files.writeString(DIRECTORY.resolve("billing.password"), BILLING_PASSWORD + "\n");
        commands.guide("Create what is not copied");
        Map<String, Object> settings = new HashMap<>(LinkedCluster.load(LinkCommands.OTTLA_CONFIG));
        settings.putAll(BILLING);
        Files.write(DIRECTORY.resolve("billing.properties"), settings.entrySet().stream().map(Object::toString).toList());
    }

    private void codecs() throws Exception {
        var batches = compare.identical("codecs", 1000, 1000);
        expect(batches.stream().collect(Collectors.groupingBy(MirrorComparison::codec, Collectors.counting())),
                Map.of(0, 8L, 1, 8L, 2, 8L, 3, 8L, 4, 8L), "batches by codec");
        var records = ottla.read("codecs", READ_UNCOMMITTED);
        expect(records.stream().filter(record -> record.key() == null).count(), 200L, "null keys");
        expect(records.stream().filter(record -> record.value() == null).count(), 145L, "null values");
        expect(records.stream().filter(record -> record.headers().toArray().length == 3).count(), 500L,
                "records with headers");
    }

    /** Neither cleaner runs any more, because min.compaction.lag.ms follows the source. */
    private void compacted(String topic, long survivors) throws Exception {
        compare.awaitOffsets(topic);
        var committed = compare.records(topic, READ_COMMITTED);
        expect(committed.keySet().stream().filter(at -> at.offset() < SourceData.COMPACTED_OFFSETS).count(), survivors,
                "records in the compacted range");
        expect(committed.values().stream().filter(record -> record.value() == null).count(), survivors - 46, "tombstones");
        expect(compare.records(topic, READ_UNCOMMITTED).size() - committed.size(), 5, "aborted records");
    }

    private void transactions() throws Exception {
        compare.identical("transactions", 140, 60);
        expect(LinkCommands.mirror("kafka", "transactions").at("/partitions/0/open_transactions").asInt(), 1, "open transactions");
        data.undecided.commitTransaction();
        data.undecided.close();
        data.awaitMarkers("transactions");
        compare.identical("transactions", 140, 80);
    }

    private void follows() throws Exception {
        var first = new TopicPartition(create("clicks", 1, Map.of("segment.bytes", "2097152")), 0);
        kafka.write(first, "first", 10);
        compare.identical("clicks", 10, 10);
        expect(ottla.config("orders", "retention.bytes"), "1073741824", "a config from before the link");
        becomes(() -> ottla.config("clicks", "segment.bytes"), "2097152", "a new topic's config");
        ADMIN.createPartitions(Map.of("clicks", NewPartitions.increaseTo(2))).all().get();
        kafka.configure("clicks", "retention.ms", "123456789");
        kafka.configure("clicks", "segment.bytes", null);
        kafka.write(new TopicPartition("clicks", 1), "second", 10);
        kafka.deleteBefore(first, 4);
        compare.identical("clicks", 16, 16);
        becomes(() -> ottla.config("clicks", "retention.ms"), "123456789", "a changed config");
        becomes(() -> ottla.config("clicks", "segment.bytes"), "1073741824", "a deleted config");
    }

    private void acls() throws Exception {
        until(() -> ottla.acls().containsAll(SourceData.COPIED_ACLS), "the ACLs from before the link");
        var added = List.of(SourceData.allow(ResourceType.TOPIC, "codecs", AclOperation.READ),
                SourceData.allow(ResourceType.GROUP, "audit", AclOperation.READ));
        ADMIN.createAcls(added).all().get();
        until(() -> ottla.acls().containsAll(added), "the added ACLs");
        ADMIN.deleteAcls(added.stream().map(acl -> acl.toFilter()).toList()).all().get();
        until(() -> ottla.acls().stream().noneMatch(added::contains), "the removal of the ACLs");
        expect(ottla.acls().stream().filter(SourceData.OTHER_ACLS::contains).toList(), List.of(), "ACLs of other resources");
    }

    private void schemas() throws Exception {
        compare.awaitOffsets("_schemas");
        until(() -> LinkCommands.run(LinkCommands.command("schema get --id " + SourceData.SCHEMA_ID)).status() == 0,
                "the schema");
        LinkCommands.mentions(commands.guide("Check the schemas"), "orders-value", "\"Order\"");
        var version = LinkCommands.json("schema get orders-value");
        expect(List.of(version.get("id").asInt(), version.get("version").asInt()), List.of(SourceData.SCHEMA_ID, 3),
                "the ID and the version");
        Files.writeString(DIRECTORY.resolve("payment.avsc"), SourceData.SCHEMA.replace("Order", "Payment"));
        LinkCommands.rejected("schema register payments-value payment.avsc", "read-only", "link kafka");
    }

    private void readOnly() throws Exception {
        compare.awaitOffsets("orders");
        for (boolean idempotent : new boolean[] {true, false}) {
            try (var producer = ottla.producer(Map.of("enable.idempotence", idempotent))) {
                LinkedCluster.send(producer, ORDERS, "rejected", 1);
                throw new AssertionError("the mirror accepted a record");
            } catch (ExecutionException error) {
                var cause = error.getCause();
                expect(cause instanceof ApiException && !(cause instanceof RetriableException), true, "a final error: " + cause);
                LinkCommands.mentions(cause.getMessage(), "mirror", "promote");
            }
        }
        fails(ApiException.class, () -> ottla.deleteBefore(ORDERS, 1));
        fails(ApiException.class, () -> ottla.configure("orders", "retention.bytes", "1"));
        fails(ApiException.class, () -> ottla.admin.createPartitions(Map.of("orders", NewPartitions.increaseTo(4))).all().get());
        compare.identical("orders", 3 * SourceData.ORDERS_PER_PARTITION, 3 * SourceData.ORDERS_PER_PARTITION);
    }

    /** On Ottla, the group has only the rights of the copied ACLs. */
    private void moveAndRollBack() throws Exception {
        billing.awaitCommits(ottla);
        ottla.commits("billing").forEach((partition, commit) ->
                expect(commit.leaderEpoch().isEmpty(), true, "the copied offset of " + partition + " has no leader epoch"));
        LinkCommands.mentions(commands.guide("Move the consumers"), "orders");
        billing.join(ottla, BILLING);
        billing.read(100);
        billing.leave();
        commands.guide("Roll back");
        billing.awaitCommits(kafka);
        billing.resumeToEnd(kafka);
    }

    /** The dry run names the blocker, because a short timeout could end the promotion before it finds that. */
    private void notPromoted(String topic, String quietPeriod, String... blocker) throws Exception {
        String promote = "link promote kafka --topic " + topic + " --quiet-period " + quietPeriod;
        LinkDriver.concurrently(List.of(() -> LinkCommands.rejected(promote + " --dry-run", blocker),
                () -> LinkCommands.rejected(promote + " --timeout 5s", "nothing was promoted")));
        expect(LinkCommands.mirror("kafka", topic).get("state").asText(), "mirroring", "the state of " + topic);
    }

    private void promoteOneTopic() throws Exception {
        var partition = new TopicPartition("clicks", 0);
        var isDone = new AtomicBoolean();
        var writer = LinkDriver.start(() -> {
            try (var producer = kafka.producer(Map.of())) {
                while (!isDone.get()) {
                    LinkedCluster.send(producer, partition, "busy", 1);
                    Thread.sleep(50);
                }
            }
        });
        try {
            until(() -> kafka.ends("clicks").get(partition) > 10, "the producer's first record");
            notPromoted("clicks", "3s", "clicks", "still receives records");
        } finally {
            isDone.set(true);
        }
        writer.get();
        commands.guide("Migrate topic by topic");
        int records = kafka.read("clicks", READ_UNCOMMITTED).size();
        compare.identical("clicks", records, records);
        ottla.write(partition, "local", 1);
        expect(LinkCommands.mirror("kafka", "orders").get("state").asText(), "mirroring", "the state of another topic");
    }

    /** With this sync interval, the promotion itself has to copy the last commit. */
    private void promote() throws Exception {
        LinkCommands.ottla("link alter kafka --sync-interval 1h");
        shipping.read(20);
        shipping.leave();
        commands.guide("Promote");
        commands.guide("Verify, and start the producers");
        expect(Files.readAllLines(DIRECTORY.resolve("ottla.offsets")), List.of("orders:0:100", "orders:1:100", "orders:2:100"),
                "the end offsets");
        expect(LinkCommands.json("link describe kafka").get("state").asText(), "promoted", "the link's state");
    }

    private void produce() throws Exception {
        List<String> expected = new ArrayList<>(ottla.values("orders", READ_COMMITTED));
        long end = SourceData.ORDERS_PER_PARTITION;
        try (var producer = ottla.producer(BILLING)) {
            expect(LinkedCluster.send(producer, ORDERS, "idempotent", 1), end, "the first local offset");
        }
        Map<String, Object> settings = new HashMap<>(BILLING);
        settings.put("transactional.id", "billing");
        try (var producer = ottla.producer(settings)) {
            producer.beginTransaction();
            expect(LinkedCluster.send(producer, ORDERS, "aborted", 1), end + 1, "the offset in the first transaction");
            producer.abortTransaction();
            producer.beginTransaction();
            expect(LinkedCluster.send(producer, ORDERS, "committed", 1), end + 3, "the offset in the second transaction");
            producer.commitTransaction();
        }
        expected.addAll(List.of("idempotent0", "committed0"));
        becomes(() -> ottla.values("orders", READ_COMMITTED).stream().sorted().toList(), expected.stream().sorted().toList(),
                "the committed values");
    }

    private void sameTransactionalId() throws Exception {
        var partition = new TopicPartition("transactions", 0);
        try (var producer = ottla.transactionalProducer("first")) {
            producer.beginTransaction();
            expect(LinkedCluster.send(producer, partition, "local", 5), kafka.ends("transactions").get(partition), "the offset");
            producer.commitTransaction();
        }
        becomes(() -> ottla.values("transactions", READ_COMMITTED).size(), 85, "committed records");
        expect(ottla.values("transactions", READ_COMMITTED).stream().anyMatch(value -> value.startsWith("aborted")), false,
                "whether an aborted record is visible");
    }

    private static List<String> filesWith(String text) throws Exception {
        Path pattern = Files.writeString(DIRECTORY.resolve("pattern"), text);
        return LinkCommands.run(List.of("grep", "-rlsFf", pattern.toString(), "transcript", "ottla", "ottla.out", "ottla.err"))
                .out().lines().toList();
    }

    /** Adds the metrics and the link's description to the transcript first. */
    private void secretsOfActiveLink() throws Exception {
        LinkCommands.mentions(LinkCommands.ottla("link describe kafka"), "[hidden]");
        var settings = LinkedCluster.load(LinkCommands.OTTLA_CONFIG);
        String metrics = LinkCommands.succeed(List.of("curl", "-fsS", "--noproxy", "*", "--cacert",
                settings.get("ssl.truststore.location").toString(), "--user",
                "admin:" + Files.readString(DIRECTORY.resolve("ottla/admin.password")).strip(),
                settings.get("ottla.http.address") + "/metrics"));
        LinkCommands.mentions(metrics, "ottla_link_");
        var control = filesWith(KAFKA);
        expect(control.contains("transcript") && control.stream().anyMatch(file -> file.startsWith("ottla/node-1/")), true,
                "the search finds the source's address in the output and in the metadata: " + control);
        secrets();
    }

    private void secrets() throws Exception {
        for (String secret : List.of("LINK_PASSWORD", "WRONG_PASSWORD", "TRUSTSTORE_PASSWORD")) {
            expect(filesWith(System.getenv(secret)), List.of(), "files that contain " + secret);
        }
    }
}
