// Converts between JavaScript's values and the runner's descriptions of them.

import { Buffer } from "node:buffer";

export type DescribedValue =
  | { t: "null" | "absent" | "invalid_string" }
  | { t: "bool"; v: boolean }
  | { t: "string" | "int" | "float" | "bytes" | "time"; v: string }
  | { t: "list" | "set"; v: DescribedValue[] }
  | { t: "object"; v: [string, DescribedValue][] };

export function buildValue(value: DescribedValue): unknown {
  switch (value.t) {
    case "null":
      return null;
    case "absent":
      return undefined;
    case "invalid_string":
      return "a\ud800";
    case "bool":
    case "string":
      return value.v;
    case "int":
      return Number.isSafeInteger(Number(value.v)) ? Number(value.v) : BigInt(value.v);
    case "float":
      return Number(value.v.replace("inf", "Infinity"));
    case "bytes":
      return Buffer.from(value.v, "base64");
    case "time":
      return new Date(value.v);
    case "list":
      return value.v.map(buildValue);
    case "set":
      return new Set(value.v.map(buildValue));
    case "object":
      return Object.fromEntries(value.v.map(([key, field]) => [key, buildValue(field)]));
  }
}

export function describeValue(value: unknown): DescribedValue {
  if (value === null || value === undefined) return { t: "null" };
  if (typeof value === "boolean") return { t: "bool", v: value };
  if (typeof value === "string") return { t: "string", v: value };
  if (typeof value === "bigint" || Number.isSafeInteger(value)) return { t: "int", v: String(value) };
  if (typeof value === "number") return { t: "float", v: String(value) };
  if (value instanceof Uint8Array) return { t: "bytes", v: Buffer.from(value).toString("base64") };
  if (Array.isArray(value)) return { t: "list", v: value.map(describeValue) };
  return { t: "object", v: Object.entries(value).map(([key, field]) => [key, describeValue(field)]) };
}
