/** A real Connect worker or SQL server on loopback. Its URL is known before it starts. */

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { BINARY, type Cluster, freePorts } from "./cluster";

type Kind = "connect" | "sql";

function executable(kind: Kind): string {
  return process.env[`OTTLA_${kind.toUpperCase()}_BIN`] ?? join(dirname(BINARY), `ottla-${kind}`);
}

export class Worker {
  /** The directory that its file connectors may use. */
  files = "";
  private process?: ChildProcess;

  private constructor(
    readonly url: string,
    private readonly kind: Kind,
  ) {}

  static async create(scheme = "http", kind: Kind = "connect"): Promise<Worker> {
    return new Worker(`${scheme}://127.0.0.1:${await freePorts(1)}`, kind);
  }

  /** On a secured cluster, it logs in as the superuser. */
  async start(cluster: Cluster, settings: Record<string, string> = {}): Promise<void> {
    this.files = join(cluster.directory, "files");
    mkdirSync(this.files, { recursive: true });
    const args = ["--exit-with-stdin"];
    if (cluster.password) {
      const file = join(cluster.directory, "worker.properties");
      // The last value is a certificate of several lines.
      const [login, authority] = cluster.clientProperties().split(/(?=-----BEGIN)/);
      writeFileSync(file, login + authority.replaceAll("\n", "\\n"));
      args.push(file, "--set", `ottla.${this.kind}.secret.key=${cluster.password.repeat(3)}`);
    }
    const defaults = {
      sql: { "ksql.streams.state.dir": join(cluster.directory, "sql-state") },
      connect: {
        "offset.flush.interval.ms": "200",
        "ottla.connect.allowed.directories": this.files,
        "ottla.connect.allowed.hosts": "",
      },
    };
    const all = {
      "bootstrap.servers": cluster.bootstrap,
      listeners: this.url,
      ...defaults[this.kind],
      ...settings,
    };
    for (const [key, value] of Object.entries(all)) args.push("--set", `${key}=${value}`);
    const child = (this.process = spawn(executable(this.kind), args, {
      env: { PATH: process.env.PATH },
    }));
    let log = "";
    child.stderr.on("data", (data) => (log += data));
    await new Promise((resolve, reject) => {
      child.stdout.once("data", resolve);
      child.once("error", reject).once("close", () => reject(new Error(`worker exited: ${log}`)));
    });
  }

  async stop(): Promise<void> {
    if (this.process?.kill("SIGKILL")) await once(this.process, "exit");
  }
}
