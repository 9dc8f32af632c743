import { X509Certificate } from "node:crypto";
import tls from "node:tls";
import { normalizePem } from "../lib/text_files/credentials.ts";
import { decodeText } from "../lib/text_files/decode.ts";

/**
 * Environment variable that selects the stores of root certificates that Deno trusts. Deno reads it when the
 * first TLS client is created.
 */
const STORES = "DENO_TLS_CA_STORE";
/** Environment variable that names the file from which Deno reads the system's root certificates. */
const FILE = "SSL_CERT_FILE";
/**
 * Environment variable with directories of additional root certificates, separated by colons. OpenSSL and Go
 * read it, but Deno does not.
 */
const DIRECTORIES = "SSL_CERT_DIR";
/** Matches each certificate in a text in PEM format. */
export const PEM_CERTIFICATE = /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g;

/**
 * Makes Deno trust this machine's certificate authorities in addition to the built-in ones, for example for a
 * company's registry. Call this before the first use of TLS. Has no effect if the user has set
 * DENO_TLS_CA_STORE, or if the machine has no certificate store.
 *
 * By default, Deno trusts only the built-in authorities, and with `system` it throws if the machine has no
 * store. This file can be removed when Deno's default includes the machine's authorities, and those in
 * {@linkcode DIRECTORIES}.
 */
export function trustMachineAuthorities(): void {
  if (Deno.env.get(STORES) !== undefined) return;
  Deno.env.set(STORES, "mozilla,system");
  using _list = Deno.env.get(DIRECTORIES) ? completeList() : undefined;
  try {
    Deno.createHttpClient({}).close();
  } catch {
    Deno.env.delete(STORES);
  }
}

/**
 * Returns this machine's root certificates in PEM: those in the system store (or SSL_CERT_FILE), and those in
 * SSL_CERT_DIR. Skips missing files and invalid certificates.
 */
export function machineAuthorities(): string[] {
  const files = (Deno.env.get(DIRECTORIES)?.split(":") ?? [])
    .flatMap((dir) => orNone(() => Array.from(Deno.readDirSync(dir), ({ name }) => `${dir}/${name}`)));
  const read = (path: string) =>
    normalizePem(decodeText(Deno.readFileSync(path))).match(PEM_CERTIFICATE) ?? [];
  const found = new Set(files.flatMap((path) => orNone(() => read(path))));
  return [
    ...orNone(() => tls.getCACertificates("system")),
    ...[...found].flatMap((text) => orNone(() => [new X509Certificate(text).toString()])),
  ];
}

/**
 * Writes all certificates of {@linkcode machineAuthorities} to a temporary file, and sets SSL_CERT_FILE to it
 * until the result is disposed. Does nothing if the disk is full.
 */
function completeList(): Disposable {
  const undo = new DisposableStack();
  const before = Deno.env.get(FILE);
  try {
    const path = undo.adopt(Deno.makeTempFileSync(), (path) => Deno.removeSync(path));
    Deno.writeTextFileSync(path, machineAuthorities().join("\n"));
    Deno.env.set(FILE, path);
    undo.defer(() => before === undefined ? Deno.env.delete(FILE) : Deno.env.set(FILE, before));
  } catch {
    // Continue without the temporary file of CA certificates, because the agent must start even on a full
    // disk.
  }
  return undo;
}

function orNone<T>(list: () => T[]): T[] {
  try {
    return list();
  } catch {
    return [];
  }
}
