import { join } from "node:path";
import { cannot, reasonOf, type RuntimeError } from "../lib/errors.ts";
import { ignoreMissing } from "../lib/files.ts";
import { normalizePem } from "../lib/text_files/credentials.ts";
import { decodeText } from "../lib/text_files/decode.ts";

/** Directory in which Docker looks for the certificates of registries, with a subdirectory for each `HOST[:PORT]`. */
export const DOCKER_CERTIFICATES_DIR = "/etc/docker/certs.d";

/** The certificates that a node has for one registry, in PEM. */
export interface RegistryCertificates {
  /** Certificates that are trusted in addition to the machine's. A file can contain several. */
  authorities: string[];
  /** The certificate with which the node identifies itself. */
  client?: { cert: string; key: string };
}

/**
 * Reads a registry's directory of certificates, in Docker's layout: `*.crt` are authorities, and `NAME.cert`
 * with `NAME.key` is a client certificate. Of several client certificates, returns the first by name. Throws
 * `precondition` if a file cannot be read, or if half of a pair is missing.
 */
export async function readCertificates(dir: string): Promise<RegistryCertificates> {
  try {
    const entries = await Array.fromAsync(Deno.readDir(dir)).catch((error) => {
      // Only root may look into some installations' /etc/docker. That must not stop all pulls of another user.
      if (!(error instanceof Deno.errors.PermissionDenied)) return ignoreMissing(error);
    }) ?? [];
    const names = entries.map(({ name }) => name).sort();
    const stems = (extension: string) =>
      names.filter((name) => name.endsWith(extension)).map((name) => name.slice(0, -extension.length));
    const read = async (name: string) => normalizePem(decodeText(await Deno.readFile(join(dir, name))));
    for (const stem of stems(".cert")) {
      if (names.includes(`${stem}.key`)) continue;
      throw new Error(`${stem}.cert has no ${stem}.key; if it is an authority, rename it to ${stem}.crt`);
    }
    for (const stem of stems(".key")) {
      if (!names.includes(`${stem}.cert`)) {
        throw new Error(`${stem}.key has no client certificate ${stem}.cert`);
      }
    }
    const authorities = await Promise.all(stems(".crt").map((stem) => read(`${stem}.crt`)));
    const [stem] = stems(".cert");
    if (stem === undefined) return { authorities };
    return { authorities, client: { cert: await read(`${stem}.cert`), key: await read(`${stem}.key`) } };
  } catch (cause) {
    throw unusableCertificates(dir, cause);
  }
}

/** Returns the error for a directory whose files cannot be read or used. */
export function unusableCertificates(dir: string, cause: unknown): RuntimeError {
  return cannot(`use the certificates in "${dir}"`, "precondition", reasonOf(cause), { cause });
}
