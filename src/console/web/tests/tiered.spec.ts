import { checkAccessibility, expect, test } from "./harness";

test("a tiered topic shows its local and remote sizes", async ({ page, startCluster }) => {
  const cluster = await startCluster({
    nodes: 1,
    tiered: true,
    overrides: {
      "ottla.remote.upload.interval.ms": "100",
      "remote.log.manager.task.interval.ms": "100",
    },
  });
  const configs = ["-c", "remote.storage.enable=true", "-c", "local.retention.ms=1"];
  await cluster.ottla(["topic", "create", "events", "-p", "1", ...configs]);
  await cluster.ottla(["topic", "create", "plain", "-p", "1"]);
  await cluster.ottla(["produce", "events"], `${"x".repeat(1_000)}\n`.repeat(20));
  const partition = async () =>
    (await (await page.request.get(cluster.api("/topics/events/partitions"))).json()).partitions[0];
  await expect.poll(partition).toMatchObject({
    start_offset: 0,
    size_bytes: 0,
    remote: { is_copy: false, local_start_offset: 20, upload_lag_bytes: 0 },
  });

  await page.goto(cluster.url("/topics"));
  await page.getByRole("button", { name: "Remote size" }).click();
  const row = (name: string) => page.getByRole("row").filter({ hasText: name });
  await expect(row("events")).toContainText(/Tiered.*0 B[\d.]+ (Ki)?B/);
  await expect(row("plain")).toContainText("0 BNone");
  await checkAccessibility(page);

  await page.goto(cluster.url("/topics/events/partitions"));
  const cells = page.getByRole("table", { name: "Object store" }).locator("tbody tr > *");
  await expect(cells).toHaveText(["0", "20", "0 B", /^[1-9]/, "0 B", /^\d{4}-/]);
  await expect(page.getByText(/Recovery point \d{4}-/)).toBeVisible();
  await checkAccessibility(page);

  // As from a leader that cannot read the manifest.
  const known = await partition();
  const unknown = { size_bytes: null, upload_lag_bytes: null, recovery_point_ms: null };
  const partitions = [{ ...known, remote: { ...known.remote, ...unknown } }];
  await page.route("**/api/v1/topics/events/partitions?*", (route) =>
    route.fulfill({ json: { partitions, total: 1, warnings: [] } }),
  );
  await page.reload();
  await expect(cells).toHaveText(["0", "20", "0 B", "–", "–", "–"]);
});
