// In the package, build.ts replaces this file by the exact types from docs/openapi.json. So they are never out of date.

/** The calls of the JSON API, with their requests and replies. */
export type Methods = Record<string, { request: object; reply: Record<string, unknown> }>;
