import { checkAccessibility, confirm, expect, SCRIPT, test } from "./harness";
import { Worker } from "./worker";

test("runs statements, follows a live query, and controls a persistent one", async ({
  page,
  startCluster,
}) => {
  const server = await Worker.create("http", "sql");
  const overrides = { "ottla.console.sql.urls": server.url };
  const cluster = await startCluster({ nodes: 1, overrides });
  const editor = page.getByLabel("Statements", { exact: true });
  const press = (name: string | RegExp) => page.getByRole("button", { name, exact: true }).click();
  const run = async (sql: string) => {
    await editor.fill(sql);
    await editor.press("Control+Enter");
  };
  try {
    await server.start(cluster);
    const sql = `CREATE STREAM s (k STRING KEY, n BIGINT)
      WITH (KAFKA_TOPIC='s', VALUE_FORMAT='JSON', PARTITIONS=1);
      CREATE STREAM copied AS SELECT * FROM s;
      INSERT INTO s VALUES ('${SCRIPT}', 9007199254740993);
      SELECT * FROM copied EMIT CHANGES;`;
    await page.goto(cluster.url(`/sql?${new URLSearchParams({ sql })}`));
    await expect(editor).toHaveValue(sql);
    await expect(page.getByText("No query is running")).toBeVisible();
    await expect(page.getByRole("heading", { name: "Results" })).toHaveCount(0);

    await editor.press("Control+Enter");
    const cells = page.getByRole("table", { name: "Results" }).getByRole("cell");
    await expect(cells).toHaveText([SCRIPT, "9007199254740993"]);
    await press("Stop");
    await expect(page.getByText("Stopped", { exact: true })).toBeVisible();
    await page.locator("summary", { hasText: "COPIED stream" }).click();
    await expect(page.getByRole("list", { name: "Columns of COPIED" })).toContainText("N BIGINT");
    await checkAccessibility(page);

    await run("SELECT k,\n  missing FROM s EMIT CHANGES;");
    await expect(page.getByRole("alert")).toContainText("Line 2, column 3");
    await expect(page.locator("mark")).toHaveText("missing");

    await run(`CREATE STREAM narrow (n INT) WITH (KAFKA_TOPIC='s', VALUE_FORMAT='JSON');
      SELECT COUNT(n) FROM narrow;`);
    await expect(page.getByText("Warning: skipped 1 record: 1 at offset 0 of s-0")).toBeVisible();

    await press(/^Pause CSAS_COPIED/);
    const row = page.getByRole("row", { name: /CSAS_COPIED/ });
    await expect(row).toContainText("Paused");
    await press(/^Terminate CSAS_COPIED/);
    await confirm(page, await row.locator("summary").innerText(), "Terminate");
    await expect(page.getByText("No query is running")).toBeVisible();
    await run("DROP STREAM copied;");
    await confirm(page, "COPIED", "Run");
    await expect(page.locator("summary", { hasText: "COPIED stream" })).toHaveCount(0);
  } finally {
    await server.stop();
  }
});
