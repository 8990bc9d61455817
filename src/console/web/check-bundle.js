// Fails if the committed bundle in dist differs from a new build, or is too large.

import { mkdtempDisposableSync, readdirSync, readFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { gzipSync } from "node:zlib";
import { build } from "vite";

const COMPRESSED_MAX_BYTES = 300 * 1024;

function readFiles(directory) {
  const names = readdirSync(directory);
  return new Map(names.map((name) => [name, readFileSync(join(directory, name))]));
}

async function buildFiles() {
  using output = mkdtempDisposableSync(join(tmpdir(), "ottla-bundle-"));
  await build({ logLevel: "warn", build: { outDir: output.path, emptyOutDir: true } });
  return readFiles(output.path);
}

const committed = readFiles("dist");
const size = committed.values().reduce((sum, content) => sum + gzipSync(content).length, 0);
if (!isDeepStrictEqual(committed, await buildFiles())) {
  console.error("the bundle is out of date: run scripts/console build and commit the result");
  process.exitCode = 1;
} else if (size > COMPRESSED_MAX_BYTES) {
  console.error(`the bundle has ${size} bytes compressed; reduce it to ${COMPRESSED_MAX_BYTES}`);
  process.exitCode = 1;
} else {
  console.log(`the bundle is current, and ${size} bytes compressed`);
}
