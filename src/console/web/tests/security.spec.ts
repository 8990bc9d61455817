import type { Locator, Page } from "@playwright/test";
import {
  checkAccessibility,
  confirm,
  expect,
  expectToast,
  logIn,
  SCRIPT,
  tabTo,
  test,
  unique,
} from "./harness";

function button(scope: Page | Locator, name: string): Locator {
  return scope.getByRole("button", { name, exact: true });
}

function field(page: Page, label: string): Locator {
  return page.getByRole("dialog").getByLabel(label, { exact: true });
}

function submit(page: Page, action: string): Promise<void> {
  return button(page.getByRole("dialog"), action).click();
}

test("a user is created by keyboard, gets ACLs and is deleted", async ({
  page,
  secureCluster: cluster,
}) => {
  const id = unique("user");
  const name = id + SCRIPT;
  await logIn(page, cluster);
  await page.goto(cluster.url(`/security?search=${id}`));
  await tabTo(page, "Create user");
  await page.keyboard.press("Enter");
  await checkAccessibility(page);
  for (const [label, text] of [
    ["Name", name],
    ["Password", "first"],
    ["Repeat the password", "firs"],
  ]) {
    await tabTo(page, label);
    await page.keyboard.insertText(text);
  }
  await page.keyboard.press("Enter");
  await expect(page.getByRole("alert")).toContainText("The passwords differ");
  await page.keyboard.insertText("t");
  await page.keyboard.press("Enter");
  await expect(page.getByRole("row", { name: id })).toContainText(SCRIPT);
  await checkAccessibility(page);
  const again = await page.request.put(cluster.api("/users"), {
    data: { name, password: "other", create_only: true },
  });
  expect(again.status()).toBe(409);

  await button(page, `Change password of ${name}`).click();
  await field(page, "Password").fill("second");
  await field(page, "Repeat the password").fill("second");
  await field(page, "SCRAM-SHA-256").uncheck();
  await submit(page, "Change password");
  await expect(page.getByRole("row", { name: id })).not.toContainText("SCRAM-SHA-256");

  await page.getByRole("link", { name: `0 ACLs of ${id}` }).click();
  await button(page, "Create ACLs").click();
  await checkAccessibility(page);
  await button(page, "Consumer").click();
  await field(page, "Topic").fill("orders");
  await field(page, "Group").fill(SCRIPT);
  await field(page, "Host").fill("a-host-name");
  await submit(page, "Create");
  await expect(page.getByRole("alert")).toContainText("would match no client");
  await checkAccessibility(page);
  await field(page, "Host").fill("*");
  await submit(page, "Create");
  const acls = page.getByRole("table", { name: "ACLs" }).getByRole("row", { name: id });
  await expect(acls).toHaveCount(3);
  await checkAccessibility(page);
  await page.getByRole("button", { name: "Delete ALLOW READ on orders" }).click();
  await checkAccessibility(page);
  await confirm(page, "orders", "Delete");
  await expect(acls).toHaveCount(2);

  await logIn(page, cluster, name, "second");
  await page.goto(cluster.url("/security/acls"));
  await expect(page.getByRole("alert")).toContainText("DESCRIBE on the cluster");
  expect((await page.request.get(cluster.api("/audit"))).status()).toBe(403);

  await logIn(page, cluster);
  await page.goto(cluster.url(`/security/users?search=${id}`));
  await button(page, `Delete ${name}`).click();
  await confirm(page, name, "Delete");
  await expect(page.getByText("No user matches the search")).toBeVisible();
});

test("a member joins a role, gets its rights and is removed", async ({
  page,
  secureCluster: cluster,
}) => {
  const [name, id] = [unique("user"), unique("role")];
  const role = id + SCRIPT;
  await logIn(page, cluster);
  await page.request.put(cluster.api("/users"), { data: { name, password: "secret" } });
  const headers = { Authorization: `Basic ${btoa(`${name}:secret`)}` };
  const status = async (): Promise<number> =>
    (await page.request.get(cluster.api("/acls"), { headers })).status();

  await page.goto(cluster.url(`/security/roles?search=${id}`));
  await button(page, "Add member").click();
  await field(page, "Role").fill(role);
  await field(page, "Member").fill("Role:other");
  await submit(page, "Add");
  await expect(page.getByRole("alert")).toContainText("never another role");
  await checkAccessibility(page);
  await field(page, "Member").fill(name);
  await submit(page, "Add");
  await expect(page.getByRole("row", { name: id })).toContainText(`User:${name}`);
  await checkAccessibility(page);

  await page.getByRole("link", { name: role }).click();
  await button(page, "Create ACLs").click();
  await field(page, "Resource type").selectOption({ label: "Cluster" });
  await field(page, "DESCRIBE").check();
  await submit(page, "Create");
  await expect.poll(status).toBe(200);

  await page.goto(cluster.url(`/security/users?search=${name}`));
  await button(page, `Delete ${name}`).click();
  await expect(page.getByRole("dialog")).toContainText(`It is removed from ${role}`);

  await page.goto(cluster.url(`/security/roles?search=${id}`));
  await button(page, `Remove User:${name} from ${role}`).click();
  await checkAccessibility(page);
  await confirm(page, role, "Remove");
  await expect(page.getByText("No member or role matches the search")).toBeVisible();
  await expect.poll(status).toBe(403);
});

test("quotas are set in readable units and removed", async ({ page, cluster }) => {
  const id = unique("client");
  await page.goto(cluster.url(`/security/quotas?search=${id}`));
  await button(page, "Set quotas").click();
  await field(page, "Applies to").selectOption({ label: "Client ID" });
  await field(page, "Client ID").fill(id + SCRIPT);
  await field(page, "Produce rate").fill("fast");
  await submit(page, "Save");
  await expect(page.getByRole("alert")).toContainText("must be a positive number");
  await checkAccessibility(page);
  await field(page, "Produce rate").fill("1.5 MiB");
  await submit(page, "Save");
  const row = page.getByRole("row", { name: id });
  await expect(row).toContainText("1536 KiB/s");
  await checkAccessibility(page);

  await row.getByRole("button", { name: /^Edit/ }).click();
  await field(page, "Produce rate").fill("");
  await field(page, "Request time").fill("50");
  await submit(page, "Save");
  await expect(row).toContainText("50 %");
  await expect(row).not.toContainText("KiB/s");
  await row.getByRole("button", { name: /^Remove/ }).click();
  await confirm(page, id + SCRIPT, "Remove");
  await expect(row).toHaveCount(0);

  await page.getByRole("link", { name: "ACLs", exact: true }).click();
  await expect(page.getByText("The authorizer is not enabled")).toBeVisible();
  await checkAccessibility(page);
  await page.getByRole("link", { name: "Audit log" }).click();
  await expect(page.getByText("The audit log is not written to a topic")).toBeVisible();
  await checkAccessibility(page);
});

test("a tenant is created, changed and deleted", async ({ page, secureCluster: cluster }) => {
  const name = unique("shop");
  await cluster.ottla(["topic", "create", `${name}.orders`, "--partitions", "2"]);
  await logIn(page, cluster);
  await page.goto(cluster.url("/security/tenants"));
  await button(page, "Create tenant").click();
  await field(page, "Name").fill(name);
  await submit(page, "Create");
  await expect(page.getByRole("alert")).toContainText(`topic ${name}.orders`);
  await checkAccessibility(page);
  await page.getByLabel("Adopt an existing user").check();
  await submit(page, "Create");
  const password = await field(page, "Password").innerText();
  const settings = field(page, "librdkafka and kcat");
  await expect(settings).toContainText(`sasl.password=${password}`);
  await expect(settings).toContainText("security.protocol=SASL_SSL");
  await expect(settings).toContainText(cluster.bootstrap.split(",")[0]);
  await checkAccessibility(page);
  await submit(page, "Close");
  await expect(page.getByRole("row", { name })).toContainText("2 of 100");
  await checkAccessibility(page);

  const listed = await (await page.request.get(cluster.api(`/acls?principal=${name}`))).json();
  expect(listed.acls).toContainEqual(expect.objectContaining({ resource_type: "SUBJECT" }));

  await page.getByRole("link", { name, exact: true }).click();
  await expect(page.getByRole("link", { name: `${name}.orders` })).toBeVisible();
  await button(page, "Edit").click();
  await field(page, "Partition limit").fill("7");
  await submit(page, "Save");
  await expect(page.getByText("2 of 7")).toBeVisible();
  await button(page, "Limit storage").click();
  await field(page, "Storage limit").fill("3 GiB");
  await checkAccessibility(page);
  await submit(page, "Save");
  await expect(page.getByText(/B of 3 GiB/)).toBeVisible();
  expect(await cluster.ottla(["tenant", "describe", name])).toContain("3.00 GiB");
  await checkAccessibility(page);
  await button(page, "Limit storage").click();
  await expect(field(page, "Storage limit")).toHaveValue("3 GiB");
  await field(page, "Storage limit").fill("");
  await submit(page, "Save");
  await expect(page.getByText(/B of 3 GiB/)).toBeHidden();
  await logIn(page, cluster, name, password);
  expect((await page.request.get(cluster.api("/tenants"))).status()).toBe(403);
  const unlimited = { data: { name, bytes: null } };
  expect((await page.request.put(cluster.api("/tenants/storage-limit"), unlimited)).status()).toBe(
    403,
  );

  await logIn(page, cluster);
  await button(page, "Delete tenant").click();
  await page.getByLabel("Also delete its topics").check();
  await confirm(page, name, "Delete");
  await expectToast(page, `Deleted tenant ${name} and 1 topic.`);
  await expect.poll(() => cluster.ottla(["topic", "list"])).not.toContain(name);
});

test("the audit log is filtered and paged", async ({ page, startCluster }) => {
  const overrides = { "ottla.audit.destination": "topic" };
  const cluster = await startCluster({ nodes: 1, secure: true, overrides });
  await logIn(page, cluster);
  const acls = Array.from({ length: 60 }, (_, index) => ({
    principal: "alice",
    resource_type: "GROUP",
    resource_name: `${SCRIPT}${index}`,
    pattern_type: "LITERAL",
    operation: "READ",
    permission: "ALLOW",
  }));
  await expect(await page.request.post(cluster.api("/acls"), { data: { acls } })).toBeOK();
  const recorded = async (): Promise<number | undefined> => {
    const response = await page.request.get(cluster.api("/audit?action=CreateAcls"));
    return (await response.json()).events?.length;
  };
  await expect.poll(recorded).toBe(60);

  await page.goto(cluster.url("/security/audit?action=CreateAcls&principal=admin&kind=change"));
  const rows = page.getByRole("row", { name: "CreateAcls" });
  await expect(rows).toHaveCount(50);
  await button(page, "Older").click();
  await expect(rows).toHaveCount(10);
  await rows.first().getByRole("button").click();
  await expect(page.locator("tr.detail")).toContainText(SCRIPT);
  await checkAccessibility(page);
  await page.getByLabel("Search events").fill("matches nothing");
  await expect(page.getByText("No event matches")).toBeVisible();
  await expect(button(page, "Older")).toBeDisabled();
});

test("maintenance tasks run with the user's own rights", async ({
  page,
  secureCluster: cluster,
}) => {
  const [user, password] = [unique("operator"), unique("a-long-password")];
  const [topic, other] = [unique("own"), unique("other")];
  for (const name of [topic, other]) await cluster.ottla(["topic", "create", name, "-p", "1"]);
  await cluster.ottla(["produce", topic], "record\n");
  await cluster.ottla(["user", "create", user], password);
  const grant = (operation: string, ...resource: string[]): Promise<string> =>
    cluster.ottla(["acl", "add", user, "--operation", operation, ...resource]);
  const status = async (method: string, path: string, data?: object): Promise<number> =>
    (await page.request.fetch(cluster.api(path), { method, data })).status();
  await grant("describe", "--topic", topic);
  await expect(() => logIn(page, cluster, user, password)).toPass();
  await expect.poll(() => status("GET", `/history/topic?name=${topic}`)).toBe(200);

  const deletion = `/topics/${topic}/record-deletion`;
  const preview = await page.request.post(cluster.api(`${deletion}/preview`), {
    data: { before: "end" },
  });
  const { topic_id } = await preview.json();
  const remove = (): Promise<number> =>
    status("POST", deletion, { confirm: topic, topic_id, offsets: [{ partition: 0, offset: 1 }] });
  const resend = (to_topic: string): Promise<number> =>
    status("POST", `/topics/${topic}/records/resend`, { partition: 0, offset: 0, to_topic });
  const set = { "max.connections": "1000" };
  const denied = [
    await remove(),
    await resend(topic),
    await status("GET", `/history/topic?name=${other}`),
    await status("POST", `/topics/${other}/record-deletion/preview`, { before: "end" }),
    await status("POST", "/topics/__consumer_offsets/records/search", {}),
    await status("GET", `/cluster/elections/plan?topic=${other}`),
    await status("POST", "/cluster/elections", { partitions: [{ topic, partition: 0 }] }),
    await status("GET", "/cluster/nodes/3/unregistration/plan"),
    await status("DELETE", "/cluster/nodes/3?confirm=3"),
    await status("GET", "/cluster/configs"),
    await status("PUT", "/cluster/configs", { set }),
    await status("GET", "/cluster/nodes/2/configs"),
    await status("PUT", "/cluster/nodes/2/configs", { set }),
  ];
  expect(denied).toEqual(denied.map(() => 403));

  // A copy needs Read on its source and Write on its target.
  await grant("write", "--topic", other);
  await expect.poll(() => status("GET", `/history/topic?name=${other}`)).toBe(200);
  expect(await resend(other)).toBe(403);
  await grant("read,delete", "--topic", topic);
  await expect.poll(() => resend(other)).toBe(200);
  expect(await resend(topic)).toBe(403);
  await expect.poll(remove).toBe(200);
});
