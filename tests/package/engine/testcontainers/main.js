// See ../testcontainers.sh.

const { execFileSync } = require("node:child_process");
const { KafkaContainer } = require("@testcontainers/kafka");

async function main() {
  const kafka = await new KafkaContainer("ottla:8.0.0").withStartupTimeout(600_000).start();
  try {
    const address = `${kafka.getHost()}:${kafka.getMappedPort(9093)}`;
    execFileSync(process.argv[2], [...process.argv.slice(3), address], { stdio: "inherit" });
  } finally {
    await kafka.stop();
  }
}

main();
