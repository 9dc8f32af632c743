import { createHash } from "node:crypto";
import { type RunCommand, runCommand } from "../../runtime/lib/command.ts";
import { AcmeError } from "./acme/acme_error.ts";

/** Timeout of the operator's program, milliseconds. Long, because the program may wait for DNS propagation. */
const COMMAND_MS = 600_000;
const MAX_REASON_LENGTH = 300;

/** Options of {@linkcode changeDns}. */
export interface DnsChange {
  /** Path of the operator's program. */
  program: string;
  /** Domain to validate, without `*.`. */
  domain: string;
  /** Key authorization of the DNS-01 challenge (RFC 8555 §8.4). */
  keyAuthorization: string;
  signal?: AbortSignal;
  run?: RunCommand;
}

/**
 * Calls the operator's program to create (`present`) or remove (`cleanup`) the TXT record of a DNS-01 challenge: `PROGRAM present
 * _acme-challenge.example.org. VALUE`. Throws {@linkcode AcmeError} if it fails.
 */
export async function changeDns(
  action: "present" | "cleanup",
  { program, domain, keyAuthorization, signal, run = runCommand }: DnsChange,
): Promise<void> {
  const value = createHash("sha256").update(keyAuthorization).digest("base64url");
  const args = [action, `_acme-challenge.${domain}.`, value];
  const { code, stdout, stderr } = await run({ program, args, timeoutMs: COMMAND_MS, signal });
  if (code === 0) return;
  const output = `${stderr}${stdout}`.trim().slice(-MAX_REASON_LENGTH);
  throw new AcmeError(`${program} ${action} ended with exit code ${code}: ${output}`, { type: "dnsCommand" });
}
