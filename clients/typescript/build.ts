// `node build.ts OUT` makes the npm package in the folder OUT, and its reference in OUT/reference/typescript.
//
// It works on a copy, in which it replaces two files: `api.ts` gets the types of the JSON API, and `worker/source.ts`
// the code of the stream's thread. `tsc` only writes the output, because Deno checks the types, and brings Node's.

import { execFileSync } from "node:child_process";
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import process from "node:process";

interface Schema {
  $ref?: string;
  type?: string;
  description?: string;
  enum?: string[];
  items?: Schema;
  properties?: Record<string, Schema>;
  additionalProperties?: Schema | false;
}
type Body = { content: { "application/json": { schema: Schema } } };
interface OpenApi {
  paths: Record<string, { post: { description: string; requestBody: Body; responses: { 200: Body } } }>;
  components: { schemas: Record<string, Schema> };
}

const ENTRIES = ["src/index.ts", "src/fetch.ts", "src/testing.ts"];
const SCALARS: Record<string, string> = { string: "string", integer: "number", number: "number", boolean: "boolean" };

const here = import.meta.dirname!;
const root = join(here, "../..");
const out = resolve(process.argv[2] ?? join(root, "dist"));
const copy = mkdtempSync(join(tmpdir(), "z4db-"));
process.on("exit", () => rmSync(copy, { recursive: true }));
process.chdir(copy);

for (const name of ["src", "package.json", "deno.json", "README.md"]) {
  cpSync(join(here, name), name, { recursive: true });
}
for (const name of ["LICENSE-MIT", "LICENSE-APACHE"]) cpSync(join(root, name), name);

const thread = run("bun", "build", "src/worker/thread.ts", "--target=node", "--format=cjs");
writeFileSync("src/worker/source.ts", `export const THREAD: URL | string = ${JSON.stringify(thread)};\n`);
writeFileSync("src/api.ts", apiTypes(JSON.parse(readFileSync(join(root, "docs/openapi.json"), "utf8"))));

// `await using` needs types that the user's settings may not have.
for (const entry of ["src/index.ts", "src/testing.ts"]) {
  writeFileSync(entry, `/// <reference lib="esnext.disposable" preserve="true" />\n${readFileSync(entry, "utf8")}`);
}

const flags = ["--noCheck", "--declaration", "--stripInternal", "--rewriteRelativeImportExtensions"];
run("tsc", ...flags, "--target", "es2022", "--module", "nodenext", "--outDir", "dist/esm", ...ENTRIES);
run(
  "tsc",
  ...flags,
  "--target",
  "es2022",
  "--module",
  "commonjs",
  "--esModuleInterop",
  "--outDir",
  "dist/cjs",
  ...ENTRIES,
);
writeFileSync("dist/cjs/package.json", `{ "type": "commonjs" }\n`);

mkdirSync(join(out, "reference"), { recursive: true });
run("npm", "pack", "--silent", "--offline", "--pack-destination", out);
run("deno", "doc", "--quiet", "--html", "--name=z4db", `--output=${out}/reference/typescript`, ...ENTRIES);

function run(program: string, ...args: string[]): string {
  return execFileSync(program, args, { encoding: "utf8" });
}

function apiTypes({ paths, components }: OpenApi): string {
  const ofBody = (body: Body) => typeOf(body.content["application/json"].schema);
  const methods = Object.entries(paths).filter(([path]) => path.startsWith("/z4.v1.")).map(([path, { post }]) => {
    const types = `{ request: ${ofBody(post.requestBody)}; reply: ${ofBody(post.responses[200])} }`;
    return `${comment(post)}"${path.slice("/z4.v1.".length)}": ${types};\n`;
  });
  const messages = Object.entries(components.schemas).map(([name, schema]) => {
    return `${comment(schema)}export type ${typeOf({ $ref: name })} = ${typeOf(schema)};\n`;
  });
  return `/** The calls of the JSON API. */\nexport interface Methods {\n${methods.join("")}}\n${messages.join("")}`;
}

function typeOf(schema: Schema): string {
  if (schema.$ref) return schema.$ref.replace(/.*\/|\./g, "");
  if (schema.enum) return schema.enum.map((name) => `"${name}"`).join(" | ");
  if (schema.items) return `Array<${typeOf(schema.items)}>`;
  if (schema.additionalProperties) return `Record<string, ${typeOf(schema.additionalProperties)}>`;
  if (schema.type !== "object") return SCALARS[schema.type ?? ""] ?? "unknown";

  const fields = Object.entries(schema.properties ?? {});
  return `{\n${fields.map(([name, field]) => `${comment(field)}${name}?: ${typeOf(field)};\n`).join("")}}`;
}

function comment({ description = "" }): string {
  return description && `/** ${description.replaceAll("*/", "*\\/")} */\n`;
}
