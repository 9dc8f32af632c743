/**
 * Validates a floating address or an `--entry-command` program when it is first configured on a node. Later
 * starts of the agent skip the check, so that a temporary problem cannot keep a node down after a reboot. The
 * elections report such problems instead.
 *
 * @module
 */
import { isIP } from "node:net";
import { sleep } from "../../../runtime/lib/async.ts";
import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import { readIfExists, removeAll, writeAtomically } from "../../../runtime/lib/files.ts";
import type { FloatingAddress } from "../../../runtime/network/floating/contract.ts";
import { LanAddress } from "../../../runtime/network/floating/mod.ts";
import type { IngressConfig } from "../../config.ts";
import { addressConflictMessage } from "./core/address_core.ts";
import { TICK_MS, UNUSED_PROBES } from "./core/limits.ts";
import { runIngressCommand } from "./ingress_command.ts";

/**
 * File in the data directory that lists the floating addresses and the `--entry-command` program of the
 * agent's last start, one per line.
 */
const ACCEPTED_FILE = "entry";

/** Returns the ingress settings that are new since the agent last started on this data directory. */
export async function newIngress(entry: IngressConfig | undefined, dataDir: string): Promise<IngressConfig> {
  const accepted = (await readIfExists(`${dataDir}/${ACCEPTED_FILE}`))?.split("\n") ?? [];
  return {
    addresses: entry?.addresses.filter((address) => !accepted.includes(address)) ?? [],
    command: accepted.includes(entry?.command ?? "") ? undefined : entry?.command,
  };
}

/**
 * Records the ingress settings with which the agent has started, and removes floating addresses that are no
 * longer configured from the machine.
 */
export async function acceptIngress(entry: IngressConfig | undefined, dataDir: string): Promise<void> {
  const file = `${dataDir}/${ACCEPTED_FILE}`;
  const text = [...entry?.addresses ?? [], entry?.command ?? []].flat().join("\n");
  const before = await readIfExists(file) ?? "";
  if (text === before) return;
  for (const line of before.split("\n")) {
    if (isIP(line) !== 0 && !entry?.addresses.includes(line)) await new LanAddress(line).remove();
  }
  await (text === "" ? removeAll(file) : writeAtomically(file, text));
}

/**
 * Throws `precondition` if this machine cannot use one of the ingress settings. Changes nothing. `mayBeHeld`
 * reports whether a cluster member may already own an address. Every other address must be unused on the LAN.
 */
export async function checkIngress(
  { addresses, command }: IngressConfig,
  { mayBeHeld }: { mayBeHeld: (address: string) => boolean },
): Promise<void> {
  for (const address of addresses) {
    using lan = new LanAddress(address);
    const link = await lan.isConfigured() ? { problem: "it is this machine's own address" } : lan.locate();
    if ("problem" in link) throw refusal(address, link.problem);
    if (!mayBeHeld(address)) await requireUnused(address, lan);
  }
  const problem = command && await runIngressCommand(command, { args: ["check"] });
  if (!problem) return;
  const reason = `${problem}; correct the program, or --entry-command`;
  throw cannot(`use the entry command "${command}"`, "precondition", reason);
}

/**
 * Throws `precondition` if another machine on the LAN responds at the address. `lan.locate()` must have found
 * the interface before.
 */
export async function requireUnused(address: string, lan: FloatingAddress): Promise<void> {
  for (let probes = 0; probes < UNUSED_PROBES; probes++) {
    lan.ask();
    await sleep(TICK_MS);
    for (const mac of lan.answers()) throw refusal(address, addressConflictMessage(mac));
  }
}

function refusal(address: string, problem: string): RuntimeError {
  const reason = `${problem}; choose an unused address of the nodes' LAN, or in a cloud use --entry-command`;
  return cannot(`use the floating address "${address}"`, "precondition", reason);
}
