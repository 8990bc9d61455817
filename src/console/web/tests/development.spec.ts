/** The development server, `npm run dev`, in front of a node. */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { freePorts } from "./cluster";
import { expect, test as withClusters, unique } from "./harness";

const test = withClusters.extend<{ origin: string }>({
  origin: async ({ secureCluster: cluster }, use) => {
    const port = await freePorts(1);
    const env = {
      ...process.env,
      OTTLA_CONSOLE_URL: cluster.origins[0],
      NODE_EXTRA_CA_CERTS: join(cluster.directory, "tls", "ca.crt"),
    };
    const args = ["--port", `${port}`, "--strictPort"];
    const vite = spawn("node_modules/.bin/vite", args, { env, stdio: ["pipe", "pipe", "inherit"] });
    const exited = once(vite, "exit");
    for await (const line of createInterface(vite.stdout)) if (line.includes("Local")) break;
    await use(`http://localhost:${port}`);
    vite.kill();
    await exited;
  },
});

test("a user logs in and creates a topic through the development server", async ({
  page,
  origin,
  secureCluster: cluster,
}) => {
  const name = unique("proxied");
  await page.goto(`${origin}/console/topics`);
  await expect(page.locator('script[src*="@vite/client"]')).toBeAttached();
  await page.getByLabel("Username").fill("admin");
  await page.getByLabel("Password").fill(cluster.password);
  await page.keyboard.press("Enter");

  await page.getByRole("button", { name: "Create topic" }).click();
  const dialog = page.getByRole("dialog");
  await dialog.getByLabel("Name").fill(name);
  await dialog.getByRole("button", { name: "Create", exact: true }).click();
  await expect(page.locator("h1")).toHaveText(name);

  // The proxy must not make another site's request look like the console's own.
  const headers = { Origin: "http://localhost:1" };
  const foreign = await page.request.get(`${origin}/api/v1/topics`, { headers });
  expect(await foreign.text()).toContain("cross-site");
});
