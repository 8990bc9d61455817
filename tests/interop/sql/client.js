// Drives the npm package ksqldb-client against the server on the port in the first argument.
const assert = require("node:assert/strict");
const KsqldbClient = require("ksqldb-client");

async function ok(pending) {
  const { status, error, data } = await pending;
  assert.deepEqual({ status, error }, { status: 200, error: undefined });
  return data;
}

async function main() {
  const client = new KsqldbClient({ host: "http://127.0.0.1", port: Number(process.argv[2]) });
  await client.connect();
  await ok(
    client.executeStatement(
      "CREATE STREAM ${name} (word STRING KEY, n INT) WITH (KAFKA_TOPIC='words', VALUE_FORMAT='JSON', PARTITIONS=1);",
      { sessionVariables: { name: "words" } },
    ),
  );
  await ok(client.executeStatement("CREATE TABLE sums AS SELECT word, SUM(n) AS total FROM words GROUP BY word;"));
  const rows = [1, 2, 3].map((N) => ({ WORD: N === 2 ? "wind" : "tree", N }));
  for (const row of rows) await ok(client.insertInto("words", row));

  const names = async (listing) => JSON.stringify(await listing);
  assert.match(await names(client.listStreams()), /"WORDS"/);
  assert.match(await names(client.listTables()), /"SUMS"/);
  assert.match(await names(client.listTopics()), /"words"/);
  assert.match(await names(client.listQueries()), /CTAS_SUMS/);
  assert.match(await names(client.describeSource("sums")), /"TOTAL"/);

  const received = [];
  let closed;
  const onRows = (data) => {
    received.push(...(data.rows ?? []));
    if (received.length === rows.length) closed ??= client.terminatePushQuery(data.metadata.queryId);
  };
  const properties = { "auto.offset.reset": "earliest" };
  await ok(client.streamQuery("SELECT * FROM words EMIT CHANGES;", onRows, { properties, streamsProperties: properties }));
  await ok(closed);
  assert.deepEqual(received, rows);

  const pull = async () => (await ok(client.query("SELECT * FROM sums WHERE word = 'tree';"))).rows;
  while ((await pull())[0]?.TOTAL !== 4) await new Promise((done) => setTimeout(done, 100));
  assert.deepEqual(await pull(), [{ WORD: "tree", TOTAL: 4 }]);

  const { status, error } = await client.query("SELECT missing FROM words EMIT CHANGES;");
  assert.equal(status, 400);
  assert.match(error.message, /line 1:8: .*MISSING/);
  await client.disconnect();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
