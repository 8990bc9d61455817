import { once } from "node:events";
import { connect, type Socket } from "node:net";
import { checkAccessibility, type Cluster, expect, SCRIPT, test } from "./harness";

/** Connects to node 1 and sends one ApiVersions request of version 0. */
async function openConnection(cluster: Cluster, clientId: string): Promise<Socket> {
  const [host, port] = cluster.bootstrap.split(",")[0].split(":");
  const request = Buffer.concat([Buffer.alloc(14), Buffer.from(clientId)]);
  request.writeInt32BE(request.length - 4, 0);
  request.writeInt16BE(18, 4);
  request.writeInt16BE(request.length - 14, 12);
  const socket = connect(Number(port), host);
  socket.write(request);
  await once(socket, "data");
  return socket;
}

test("lists, sorts and searches connections, and names a missing node", async ({
  page,
  startCluster,
}) => {
  const cluster = await startCluster({ nodes: 3 });
  const ids = [`app-${SCRIPT}`, "app-billing"];
  const sockets = await Promise.all(ids.map((id) => openConnection(cluster, id)));
  await page.goto(cluster.url("/cluster/connections?search=app-"));
  const table = page.getByRole("table", { name: "Connections" });
  const clients = table.locator("tbody td:first-child");
  await expect(clients).toHaveText(ids);
  await expect(table.getByRole("row", { name: "app-billing" })).toContainText("25 B");
  await checkAccessibility(page);

  await table.getByRole("button", { name: "Received" }).click();
  await expect(page).toHaveURL(/sort=-received/);
  await table.getByRole("button", { name: "Received" }).click();
  await expect(clients).toHaveText([ids[1], ids[0]]);

  cluster.kill(3);
  await page.getByLabel("Search connections").fill(`127.0.0.1:${sockets[1].localPort}`);
  await expect(clients).toHaveText([ids[1]]);
  await expect(page.getByText("The connections of node 3 are missing.")).toBeVisible();
  expect((await page.request.get(cluster.api("/cluster/connections?limit=0"))).status()).toBe(400);
  for (const socket of sockets) socket.destroy();
});
