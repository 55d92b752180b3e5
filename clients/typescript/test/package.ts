// `node package.ts PACKAGES` tests the packed package in the ways that programs install, bundle and start it.

import assert from "node:assert/strict";
import { exec } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import process from "node:process";
import { after, test } from "node:test";
import { promisify } from "node:util";
import { DevServer } from "../src/testing.ts";

const SCRIPT_TIMEOUT_MS = 120_000;

// It starts the worker's thread, and needs the names and the identity of our classes.
const APPLICATION = `
  const client = new z4.Client({ timeout: "1m", logger: { warn() {} } });
  const queue = client.queue(crypto.randomUUID());
  const worker = queue.consume((task) => {
    if (task.data) return task.data;
    throw new other.Reject("no data");
  });
  const push = (data) => queue.pushAndWait(data, { maxAttempts: 1 }).catch((error) => error);
  worker.ready
    .then(() => Promise.all([push(9007199254740993n), push(0)]))
    .then(([id, error]) => console.log(String(id), error.name, error instanceof other.TaskFailed, error.lastError))
    .then(() => client.close());`;
const EXPECTED = "9007199254740993 TaskFailed true no data\n";

const TYPED = `
  import { Client, type Task } from "z4db";
  import { Producer } from "z4db/fetch";
  import { runHandler } from "z4db/testing";

  export async function use(): Promise<number> {
    const mail = new Client().queue<{ to: string }>("mail");
    // @ts-expect-error: a wrong field
    await mail.push({ too: "ann" });
    // @ts-expect-error: a duration without a unit
    await mail.push({ to: "ann" }, { delay: 5 });
    const handler = (task: Task<{ to: string }>) => Promise.resolve(task.data.to.length);
    // @ts-expect-error: wrong data
    await runHandler(handler, { to: 7 });
    for await (const task of new Producer().tasks("mail")) mail.dataOf(task).to.trim();
    return (await runHandler(handler, { to: "ann" })).result ?? (await new Producer().queueStats("mail")).due;
  }`;

// Like the agents of Sentry and OpenTelemetry, and like loaders, it runs in every thread that inherits the option.
const PRELOAD = `if (!process.getBuiltinModule("node:worker_threads").isMainThread) throw new Error("preloaded");`;

const FILES = {
  "package.json": "{}",
  "app.mjs": `import * as z4 from "z4db"; const other = z4; ${APPLICATION}`,
  "app.cjs": `const z4 = require("z4db"), other = z4; ${APPLICATION}`,
  "both.mjs": `import * as z4 from "z4db"; import other from "./other.cjs"; ${APPLICATION}`,
  "other.cjs": `module.exports = require("z4db");`,
  "edge.mjs": `export { Producer } from "z4db/fetch";`,
  "pre load.cjs": PRELOAD,
  "preload.mjs": PRELOAD,
  "typed.ts": TYPED,
  "typed.mts": TYPED,
};

const server = await DevServer.start();
const folder = mkdtempSync(join(tmpdir(), "z4-package-"));
after(() => server.close().then(() => rmSync(folder, { recursive: true })));

for (const [name, content] of Object.entries(FILES)) writeFileSync(join(folder, name), content);

// This is pnpm's layout. The guide's test covers `npm install`.
await shell(`
  store=.pnpm/z4db/node_modules/z4db
  mkdir -p node_modules/$store
  tar -xzf "${resolve(process.argv[2]!)}"/z4db-*.tgz --strip-components=1 -C node_modules/$store
  ln -s $store node_modules/z4db`);

// Bundles run in another folder, where they can't fall back on node_modules.
const alone = (runtime: string, bundle: string) =>
  `out=$(mktemp -d); trap 'rm -r $out' EXIT; mv ${bundle} $out; cd $out; ${runtime} ${bundle}`;
const esbuild = (entry: string, format: string, bundle: string) =>
  `esbuild ${entry} --bundle --minify --platform=node --format=${format} --outfile=${bundle}; ${alone("node", bundle)}`;

const STARTS = {
  "import": "node --preserve-symlinks app.mjs",
  "require": "node app.cjs",
  "both builds at once, as in Node 20": "node --no-experimental-require-module both.mjs",
  "esbuild to CommonJS": esbuild("app.mjs", "cjs", "a.cjs"),
  "esbuild to ESM": esbuild("app.mjs", "esm", "b.mjs"),
  "esbuild of both builds": esbuild("both.mjs", "cjs", "c.cjs"),
  "bun build for Node": `bun build app.mjs --minify --target=node --outfile=d.mjs >&2; ${alone("node", "d.mjs")}`,
  "bun build for Bun": `bun build app.mjs --minify --target=bun --outfile=e.mjs >&2; ${alone("bun", "e.mjs")}`,
  "preloading flags": "node --require './pre load.cjs' --import ./preload.mjs app.mjs",
  "preloading in NODE_OPTIONS": `NODE_OPTIONS='-r "./pre load.cjs" --no-warnings --import=./preload.mjs' node app.mjs`,
  "preloading in Bun": "bun --preload ./preload.mjs app.mjs",
  "preloading in bunfig.toml": `echo 'preload = ["./preload.mjs"]' > pre.toml; bun --config=pre.toml app.mjs`,
  "a program on stdin": "NODE_OPTIONS=--input-type=module node < app.mjs",
};
for (const [name, script] of Object.entries(STARTS)) {
  test(`a worker runs with ${name}`, async () => assert.equal(await shell(script), EXPECTED));
}

test("z4db/fetch needs no module of Node", async () => {
  await shell("esbuild edge.mjs --bundle --platform=browser");
});

const RESOLUTIONS = {
  node10: "--module commonjs typed.ts",
  node16: "--module node16 typed.ts typed.mts",
  bundler: "--module esnext typed.ts",
};
for (const [name, flags] of Object.entries(RESOLUTIONS)) {
  test(`the types work with moduleResolution ${name}`, async () => {
    await shell(`tsc --noEmit --strict --skipDefaultLibCheck --target es2022 --moduleResolution ${name} ${flags}`);
  });
}

/** Runs a script in the folder, and returns what it has printed. */
async function shell(script: string): Promise<string> {
  const env = { ...process.env, Z4_URL: server.address, NO_COLOR: "1" };
  const options = { cwd: folder, env, shell: "bash", timeout: SCRIPT_TIMEOUT_MS };
  const { stdout } = await promisify(exec)(`set -e; ${script}`, options).catch((error) => {
    assert.fail(`${error.message}${error.stdout}`);
  });
  return stdout;
}
