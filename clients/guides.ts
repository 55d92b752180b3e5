// `node guides.ts PACKAGES` follows the guide's pages on TypeScript and Go, as a new user would.
//
// Each run has an empty folder with only the package in it, and a new server. A block of code whose first line names a
// file is written to that file. A block of `sh` is run, and must print the block of `text` that follows it. Other
// blocks need libraries that we do not have, and are left out. The example application then runs in the same folder.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { cpSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import process from "node:process";
import { text } from "node:stream/consumers";
import { DevServer } from "./typescript/src/testing.ts";

// With an empty cache, Go first compiles its own library.
const BLOCK_TIMEOUT_MS = 300_000;

// The examples must pass the type check. Those that import modules of Node would need its types, which we don't have.
const CHECK_TYPES = `tsc --noEmit --strict --module nodenext --allowImportingTsExtensions $(grep -L '"node:' *.ts)`;

interface Guide {
  page: string;
  archive: RegExp;
  /** The commands that install and run the example application. */
  installCart: string;
  cart: string;
}

const packages = process.argv[2]!;

const TYPESCRIPT = {
  page: "typescript",
  archive: /^z4db-.*tgz$/,
  installCart: `cp "${import.meta.dirname}/typescript/examples/cart.ts" .`,
  cart: "node cart.ts",
};
const GO = { page: "go", archive: /^z4-go-/, installCart: "go build -C z4-go -o .. ./examples/cart", cart: "./cart" };

await follow("Node", TYPESCRIPT, (script) => script, CHECK_TYPES);
await follow("Deno", TYPESCRIPT, withRuntime("deno run -A", "deno test -A --no-check"));
await follow("Bun", TYPESCRIPT, withRuntime("bun", "bun test --timeout 60000"));
await follow("Go", GO, (script) => script, "go vet ./... && gofmt -d .");

function withRuntime(run: string, test: string): (script: string) => string {
  return (script) => script.replace(/^node --test/gm, test).replace(/^node/gm, run);
}

async function follow(name: string, guide: Guide, adapt: (script: string) => string, more = "") {
  const { page, archive, installCart, cart } = guide;
  await using server = await DevServer.start();
  const folder = mkdtempSync(join(tmpdir(), "z4-guide-"));
  for (const file of readdirSync(packages).filter((file) => archive.test(file))) {
    cpSync(join(packages, file), join(folder, file));
  }

  const markdown = readFileSync(new URL(`../docs/guide/${page}.md`, import.meta.url), "utf8");
  let printed = "";
  for (const [, language, code = ""] of markdown.matchAll(/^```(\w+)\n(.*?)^```$/gms)) {
    const [, file] = /^\/\/ (\S+\.(?:ts|go))\n/.exec(code) ?? [];
    if (file) {
      mkdirSync(dirname(join(folder, file)), { recursive: true });
      writeFileSync(join(folder, file), code);
    } else if (language === "sh") {
      printed = await shell(adapt(code), folder, server.address);
    } else if (language === "text") {
      assert.equal(printed, code);
    }
  }

  await shell(more, folder, server.address);
  await shell(installCart, folder, server.address);
  await checkCart(adapt(cart), folder, server);
  rmSync(folder, { recursive: true });
  console.log(`${name}: ${page}.md and the example work`);
}

/** Ben pays in time, and Ann only after her one reminder. */
async function checkCart(cart: string, folder: string, server: DevServer) {
  const run = (script: string) => shell(script, folder, server.address);
  await run(`${cart} add ben; ${cart} add ann; ${cart} add ann; ${cart} pay ben`);
  await server.advance("3d");

  const printed = await run(`
    mkfifo sent
    ${cart} work > sent &
    exec < sent
    next() { read -r line; echo "$line"; }
    next; next
    ${cart} pay ann
    next
    kill $!; wait $!; cat`);
  assert.equal(printed, "to ben: here is your receipt\nto ann: your cart is waiting\nto ann: here is your receipt\n");
}

/** Runs a script, and returns what it has printed. Nothing that it has started outlives it. */
async function shell(script: string, cwd: string, address: string): Promise<string> {
  const env = { ...process.env, Z4_URL: address, NO_COLOR: "1", GOPROXY: "off", npm_config_offline: "true" };
  const bash = spawn("bash", ["-ec", script], { cwd, env, detached: true, timeout: BLOCK_TIMEOUT_MS });
  const output = Promise.all([text(bash.stdout), text(bash.stderr)]);

  const [code] = await once(bash, "exit");
  try {
    process.kill(-bash.pid!, "SIGKILL");
  } catch {
    // Nothing was left.
  }

  const [stdout, stderr] = await output;
  assert.equal(code, 0, `in ${cwd}:\n${script}\n${stdout}${stderr}`);
  return stdout;
}
