import { X509Certificate } from "node:crypto";
import tls from "node:tls";

/** Variable with the sets of root certificates that Deno trusts. Deno reads it when the first TLS client is created. */
const STORES = "DENO_TLS_CA_STORE";
/** Variable with the file that Deno then takes for the machine's list. */
const FILE = "SSL_CERT_FILE";
/** Variable with directories of further certificates, separated by colons. OpenSSL and Go read it, but Deno does not. */
const DIRECTORIES = "SSL_CERT_DIR";
const PEM = /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g;

/**
 * Trusts the certificate authorities of this machine in addition to those that are built in, for example for a company's registry. Call
 * it before the first use of TLS. Has no effect if the user has set the variable, or if the machine has no list of authorities.
 *
 * By default, Deno trusts only the built-in authorities, and with `system` it throws if the machine has no list. This file can be removed
 * when the default includes the machine's authorities, and those in {@linkcode DIRECTORIES}.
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

/** Returns the PEM certificates of this machine's list, or of SSL_CERT_FILE, and those in SSL_CERT_DIR. Skips what is missing or invalid. */
export function machineAuthorities(): string[] {
  const files = (Deno.env.get(DIRECTORIES)?.split(":") ?? [])
    .flatMap((dir) => orNone(() => Array.from(Deno.readDirSync(dir), ({ name }) => `${dir}/${name}`)));
  const found = new Set(files.flatMap((path) => orNone(() => Deno.readTextFileSync(path).match(PEM) ?? [])));
  return [
    ...orNone(() => tls.getCACertificates("system")),
    ...[...found].flatMap((text) => orNone(() => [new X509Certificate(text).toString()])),
  ];
}

/** Makes {@linkcode FILE} name a file with all of {@linkcode machineAuthorities}, until disposal. Has no effect on a full disk. */
function completeList(): Disposable {
  const undo = new DisposableStack();
  const before = Deno.env.get(FILE);
  try {
    const path = undo.adopt(Deno.makeTempFileSync(), (path) => Deno.removeSync(path));
    Deno.writeTextFileSync(path, machineAuthorities().join("\n"));
    Deno.env.set(FILE, path);
    undo.defer(() => before === undefined ? Deno.env.delete(FILE) : Deno.env.set(FILE, before));
  } catch {
    // The agent must start all the same.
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
