/** A power cut of only the holder of three copies, on the real block store. See docs/development/testing.md#power-cuts-of-mirrors. */
import assert from "node:assert/strict";
import { setTimeout as delay } from "node:timers/promises";
import { type Random, seededRandom } from "../../../gossip/random.ts";
import { BLOCK_BYTES, type Peer } from "../../../runtime/mirror/contract.ts";
import { type CopyNode, copyNodes } from "../../../runtime/mirror/testing/qemu_nodes.ts";
import { FULL_SPEED } from "../../../runtime/mirror/testing/store_node.ts";
import type { PathName } from "../../support/storage_daemon.ts";
import { oneOf } from "../schedule.ts";
import { Records } from "./records.ts";
import { firstDifference } from "./sparse_files.ts";

const SIZE_BYTES = 48 << 20;
/** Size of a file that is written only at the start. */
const OLD_BYTES = 16 << 20;
/** Longest time for which writes reach only one mirror, milliseconds. */
const MAX_STALL_MS = 300;
const { signal } = FULL_SPEED;

/** What happens to one survivor before the comparison, by the seed modulo their number. */
const EVENTS = {
  "nothing": () => {},
  "its agent restarts": (node) => node.restartAgent(),
  "it is read": async (node) => {
    const { sizeBytes } = await node.inspect(signal);
    await node.open({ key: "0".repeat(64), sizeBytes, isContinued: false, isReadOnly: true }, signal);
  },
  "it loses power": async (node) => {
    node.site.disk!.cutPower();
    await node.store.abort(node.id);
    await node.site.disk!.restorePower();
  },
} satisfies Record<string, (node: CopyNode) => unknown>;

export interface SurvivorsResult {
  event: keyof typeof EVENTS;
  /** Whether the survivors were unequal before the comparison. */
  differed: boolean;
  comparedBytes: number;
}

/**
 * Lets a mirror take over. Throws unless it makes the other one equal, and has all confirmed records. It must compare old data if and
 * only if a survivor has lost its bitmap. Needs root.
 */
export async function cutPrimary(path: PathName, seed: number): Promise<SurvivorsResult> {
  await using nodes = await copyNodes(3, { hasOwnDisks: true, paths: [path, path, path] });
  const random = seededRandom(seed), [former, ...mirrors] = nodes;
  for (const node of nodes) await node.copy.create({ sizeBytes: SIZE_BYTES, isBlank: node !== former });
  for (const node of mirrors) await former.copy.primary.resync(node, FULL_SPEED);
  await former.mount(mirrors);
  await Deno.writeTextFile(`${former.data}/old`, "o".repeat(OLD_BYTES));
  await former.copy.primary.flush();
  const records = await writeUntilCut(nodes, random);
  const events = Object.keys(EVENTS) as (keyof typeof EVENTS)[], event = events[seed % events.length];
  await EVENTS[event](oneOf(random, mirrors));

  const [successor, other] = random.float() < 0.5 ? mirrors : mirrors.toReversed();
  const images = [successor.image, other.image] as const, compared: number[] = [];
  const differed = await firstDifference(images) !== undefined;
  const host = "10.9.9.2", primaryHost = "10.9.9.1";
  await other.host.connect(successor.host, { address: host, peerAddress: primaryHost });
  const peer: Peer = {
    ...other,
    open: async (request) => ({ host, ...await other.copy.mirror.open(request, { host, primaryHost }) }),
    checksums(blocks) {
      compared.push(...blocks);
      return other.checksums(blocks, signal);
    },
  };
  await successor.copy.primary.resync(peer, FULL_SPEED);
  assert.equal(await firstDifference(images), undefined);
  assert.equal(await hasOldData(other.image, compared), event === "it loses power");
  await successor.mount([peer]);
  assert.deepEqual(await records.lostIn(successor.data), []);
  return { event, differed, comparedBytes: compared.length * BLOCK_BYTES };
}

/** Writes while the bitmaps are renewed without a pause. Then cuts the cables of the holder one by one, and its power. */
async function writeUntilCut([primary, ...mirrors]: readonly CopyNode[], random: Random): Promise<Records> {
  const { primary: primaryCopy } = primary.copy, cut = new AbortController(), peers = [...mirrors];
  await primaryCopy.trackWrites(peers, signal);
  const records = new Records(primary.data);
  const keepRenewing = async () => {
    // Another order counts as other peers, for which a renewal is due at once.
    while (!cut.signal.aborted) await primaryCopy.trackWrites(peers.reverse(), cut.signal);
  };
  const renewing = keepRenewing().catch((error) => cut.signal.aborted ? undefined : error);
  try {
    await records.eachConfirms(2);
    for (const { host, site } of mirrors) {
      await host.run("ip", "link", "set", site.cable!, "down");
      await delay(random.int(MAX_STALL_MS));
    }
  } finally {
    cut.abort();
    const failure = records.kill();
    primary.site.disk!.cutPower();
    await primaryCopy.abort();
    assert.deepEqual([await failure, await renewing], ["", undefined]);
  }
  return records;
}

/** Reports whether one of these blocks of an image lies within the old file. */
async function hasOldData(image: string, blocks: readonly number[]): Promise<boolean> {
  const data = await Deno.readFile(image), letter = "o".charCodeAt(0);
  return blocks.some((block) =>
    data.subarray(block * BLOCK_BYTES, (block + 1) * BLOCK_BYTES).every((byte) => byte === letter)
  );
}
