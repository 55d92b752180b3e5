// The files of a login. They are read again while the program runs, so that they can be replaced.

import { readFileSync } from "node:fs";
import { resolve } from "node:path";
import { createSecureContext } from "node:tls";
import { brief, invalid } from "../failures.ts";
import { type Files, isToken, type Target } from "./target.ts";

// Kubernetes replaces a token file long before the token expires.
const READ_EVERY_MS = 1000;

/** Checks the files of a target. Returns it with absolute paths, since the program may change its folder. */
export function checkFiles(target: Target): Target {
  const { cert, key } = readCertificates(target.files);
  try {
    if (cert) createSecureContext({ cert, key });
  } catch (error) {
    throw invalid(`certFile and keyFile must be a certificate and its unencrypted key, in PEM: ${brief(error)}`);
  }

  const files = Object.fromEntries(Object.entries(target.files).map(([name, path]) => [name, path && resolve(path)]));
  return { ...target, files, token: readToken(files) ?? target.token };
}

/** Returns the function that gives the token for a call. */
export function tokenSource({ token, files }: Target): (mustRead: boolean) => string {
  let readAt = -Infinity;
  return (mustRead) => {
    if (!mustRead && performance.now() - readAt < READ_EVERY_MS) return token;
    try {
      token = readToken(files) ?? token;
      readAt = performance.now();
    } catch {
      // A file can be missing or empty while it is replaced. Then the next call looks again.
    }
    return token;
  };
}

export function readCertificates(files: Files): { ca?: string[]; cert?: string; key?: string } {
  const text = read(files, "caFile");
  const ca = text === undefined ? undefined : certificatesIn(text);
  if (ca?.length === 0) throw invalid(`${files.caFile} is not a CA in PEM format; \`z4t ca\` prints it`);
  return { ca, cert: read(files, "certFile"), key: read(files, "keyFile") };
}

export function certificatesIn(text: string): string[] {
  return text.match(/-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----/g) ?? [];
}

function readToken(files: Files): string | undefined {
  const token = read(files, "tokenFile")?.trim();
  if (token !== undefined && !isToken(token)) throw invalid("the token file must contain exactly one token");
  return token;
}

/** Leaves the path out of its error, because people also give a token or a key in its place. */
function read(files: Files, name: keyof Files): string | undefined {
  try {
    return files[name] ? readFileSync(files[name], "utf8") : undefined;
  } catch (error) {
    const variable = `Z4_${name.replace("File", "_FILE").toUpperCase()}`;
    throw invalid(`cannot read the file that ${name} or ${variable} names: ${Object(error).code}; check the path`);
  }
}
