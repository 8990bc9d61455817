import type { Locator, Page } from "@playwright/test";
import { checkAccessibility, confirm, expect, SCRIPT, tabTo, test, unique } from "./harness";

function row(page: Page, text: string): Locator {
  return page.getByRole("row").filter({ has: page.getByText(text, { exact: true }) });
}

function button(scope: Page | Locator, name: string): Locator {
  return scope.getByRole("button", { name, exact: true });
}

test("a topic is created, configured, grown and deleted", async ({ page, cluster }) => {
  const name = unique("orders");
  const dialog = page.getByRole("dialog");
  await page.goto(cluster.url(`/topics?search=${name}`));
  await expect(page.getByText("No topic matches")).toBeVisible();
  await checkAccessibility(page);

  await button(page, "Create topic").click();
  await dialog.getByLabel("Name").fill(SCRIPT);
  await dialog.getByLabel("Partitions").fill("2");
  await dialog.getByLabel("Replication factor").fill("3");
  await dialog.getByLabel("Retention").fill("2d");
  await button(dialog, "Add config").click();
  await dialog.getByLabel("Config 1", { exact: true }).fill("compression.type");
  await dialog.getByLabel("Value 1").fill("zstd");
  await expect(dialog).toContainText("Compression codec for stored batches");
  await button(dialog, "Create").click();
  await expect(dialog.getByRole("alert")).toContainText("Invalid topic name");
  await checkAccessibility(page);
  await dialog.getByLabel("Name").fill(name);
  await button(dialog, "Create").click();
  await expect(page.locator("h1")).toHaveText(name);

  await page.getByRole("link", { name: "Configuration" }).click();
  await expect(row(page, "compression.type").getByRole("cell").nth(1)).toHaveText("zstd");
  const retention = row(page, "retention.ms");
  await expect(retention.getByRole("cell").nth(1)).toHaveText("2 d");
  await checkAccessibility(page);
  await button(page, "Edit retention.ms").click();
  await dialog.getByLabel("Value").fill("1GiB");
  await confirm(page, name, "Save");
  await expect(dialog.getByRole("alert")).toContainText("retention.ms must be");
  await checkAccessibility(page);
  await dialog.getByLabel("Value").fill("12h");
  await button(dialog, "Save").click();
  await expect(retention.getByRole("cell").nth(1)).toHaveText("12 h");
  await button(page, "Reset retention.ms").click();
  const unconfirmed = { data: { reset: ["retention.ms"] } };
  const response = await page.request.put(cluster.api(`/topics/${name}/configs`), unconfirmed);
  expect(await response.text()).toContain("cannot be undone");
  await confirm(page, name, "Reset");
  await expect(retention.getByRole("cell").nth(1)).toHaveText("7 d");

  await page.getByRole("link", { name: "Partitions", exact: true }).click();
  await button(page, "Add partitions").click();
  await expect(dialog).toContainText("Keys will map to different partitions");
  await checkAccessibility(page);
  await dialog.getByLabel("New total").fill("4");
  await button(dialog, "Add").click();
  await expect(page.getByRole("table", { name: "Partitions" }).locator("tbody tr")).toHaveCount(4);
  await checkAccessibility(page);

  expect((await page.request.delete(cluster.api(`/topics/${name}?confirm=no`))).status()).toBe(400);
  await button(page, "Delete topic").click();
  await checkAccessibility(page);
  await confirm(page, name, "Delete");
  await expect(page.locator("h1")).toHaveText("Topics");
  await page.goto(cluster.url(`/topics/${name}`));
  await expect(page.getByRole("alert").filter({ hasText: "does not exist" })).toBeVisible();
});

test("the list counts records and sorts, and a topic shows its groups", async ({
  page,
  cluster,
}) => {
  const prefix = unique("list");
  const [empty, full, group] = [`${prefix}-a`, `${prefix}-b`, `${prefix}${SCRIPT}`];
  for (const name of [empty, full]) {
    const response = await page.request.post(cluster.api("/topics"), {
      data: { name, partitions: 1 },
    });
    expect(response.status(), await response.text()).toBe(200);
  }
  await cluster.ottla(["produce", full], "one\ntwo\nthree\n");
  await cluster.ottla([
    "group",
    "reset-offsets",
    group,
    "--topic",
    full,
    "--to-earliest",
    "--execute",
  ]);

  await page.goto(cluster.url(`/topics?search=${prefix}`));
  const links = page.getByRole("table", { name: "Topics" }).getByRole("link");
  await expect(links).toHaveText([empty, full]);
  await expect(row(page, full).getByRole("cell").nth(4)).toHaveText("3");
  await expect(row(page, full).getByRole("cell").nth(5)).toHaveText(/^[1-9]\d* B$/);
  await button(page, "Records").click();
  await expect(links).toHaveText([full, empty]);
  await expect(page).toHaveURL(/sort=-records/);
  await checkAccessibility(page);

  await page.goto(cluster.url(`/topics/${full}/consumers`));
  await expect(row(page, group).getByRole("cell").last()).toHaveText("3");
  await checkAccessibility(page);
});

test("a topic is created and deleted by keyboard", async ({ page, cluster }) => {
  const name = unique("keys");
  await page.goto(cluster.url("/topics"));
  await tabTo(page, "Create topic");
  await page.keyboard.press("Enter");
  await expect(page.getByRole("dialog").getByLabel("Name")).toBeFocused();
  await page.keyboard.type(name);
  await page.keyboard.press("Enter");
  await expect(page.locator("h1")).toHaveText(name);
  await tabTo(page, "Delete topic");
  await page.keyboard.press("Enter");
  await expect(page.getByLabel(/to confirm$/)).toBeFocused();
  await page.keyboard.type(name);
  await page.keyboard.press("Enter");
  await expect(page.locator("h1")).toHaveText("Topics");
  expect((await page.request.get(cluster.api(`/topics/${name}`))).status()).toBe(404);
});
