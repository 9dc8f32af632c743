import type { AppState, ServiceCopy } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Volume } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import type { Tone } from "../components/status.tsx";
import { formatDuration, formatNames, formatTime } from "../format.ts";
import { volumeTitleIn } from "../volume_title.ts";

/** A volume or directory of an application, and how well the data is protected against the loss of a node. */
export interface AppData {
  /** Name of the volume, or path of the directory. */
  key: string;
  title: string;
  /** Names of the services that mount the volume or directory. */
  services: string[];
  tone: Tone;
  /** Summary of the data's redundancy, such as "2 copies in sync" or "No copy". */
  verdict: string;
  /**
   * The nodes that store the data. For unmirrored data, `state` is empty as long as the node is reachable.
   */
  places: { node: string; state: string; tone: Tone }[];
  notes: string[];
}

export interface CopyFacts {
  /**
   * The cluster's volumes, with details that only the storing nodes know. Empty until those nodes have
   * responded.
   */
  volumes: readonly Volume[];
  /** Names of the live nodes. This set reflects a node failure sooner than the state of the volumes does. */
  live: ReadonlySet<string>;
  nowMs: number;
}

/** Returns the volumes and directories of an application, with the least protected data first. */
export function dataOf({ services }: AppState, facts: CopyFacts): AppData[] {
  const uses = services.flatMap((service) => Object.keys(service.volumes).map((key) => ({ key, service })));
  const data = Array.from(Map.groupBy(uses, ({ key }) => key), ([key, users]): AppData => {
    const [{ service: { volumes, copyStates, restoredAtMs } }] = users;
    const volume = facts.volumes.find(({ name, node }) => name === key && node !== "");
    const states = copyStates.filter((each) => each.volume === key);
    const safety: Safety = states.length > 0
      ? mirrored(states, { ...facts, volume })
      : single(volumes[key], { ...facts, volume, isFolder: key.startsWith("/") });
    const restored = key in restoredAtMs
      ? [`It was restored from the backup of ${formatTime(Number(restoredAtMs[key]), facts.nowMs)}.`]
      : [];
    const title = volumeTitleIn(facts.volumes, key);
    return {
      key,
      title: title.startsWith("/") ? `Directory ${title}` : title,
      services: users.map(({ service }) => service.name),
      ...safety,
      notes: [...safety.notes, ...restored, ...(volume?.warnings ?? []).map((text) => `Warning: ${text}.`)],
    };
  });
  const order = ["bad", "warn", "good"];
  return data.sort((a, b) => order.indexOf(a.tone) - order.indexOf(b.tone) || a.title.localeCompare(b.title));
}

type Safety = Pick<AppData, "tone" | "verdict" | "places" | "notes">;

/** Rates the redundancy of a mirrored volume. */
function mirrored(copies: ServiceCopy[], { volume, live }: CopyFacts & { volume?: Volume }): Safety {
  const places = copies.map(({ node, state }): AppData["places"][number] => {
    const listed = volume?.copies.find((copy) => copy.node === node);
    if (!live.has(node) || state === "missing") return { node, state: "unreachable", tone: "bad" };
    if (listed?.state === "failed") return { node, state: "failed", tone: "bad" };
    if (state === "unconfirmed" || state === "too slow") return { node, state, tone: "warn" };
    // Check the volume list as well as the service's state. After a mirror's node has rebooted, the service's
    // state still says "in sync" until the volume's primary notices. Only the volume list shows that the
    // mirror is resyncing.
    if (state === "in sync" && listed?.state !== "catching up") return { node, state, tone: "good" };
    const progress = listed?.progress ? ` (${Math.floor(100 * listed.progress)} %)` : "";
    return { node, state: `catching up${progress}`, tone: "warn" };
  });
  const good = places.filter(({ tone }) => tone === "good");
  const wanted = volume?.wantedCopies || places.length;
  if (good.length >= Math.max(2, wanted)) {
    const count = volume?.hasSpare ? `${good.length - 1} copies and a spare` : `${good.length} copies`;
    return { tone: "good", verdict: `${count} in sync`, places, notes: [] };
  }
  const verdict = wanted === 1 ? "No copy" : `${good.length} of ${wanted} copies in sync`;
  const notes = good.length === 1 ? [`New writes are only on ${good[0].node}.`] : [];
  const needed = volume?.minCopies ?? 1;
  return {
    tone: good.length > 1 ? "warn" : "bad",
    verdict,
    places,
    notes: good.length < needed && needed > 1 ? [`Writes wait until ${needed} copies are in sync.`] : notes,
  };
}

function single(
  node: string,
  { volume, live, nowMs, isFolder }: CopyFacts & { volume?: Volume; isFolder: boolean },
): Safety {
  const isDown = !live.has(node);
  const backup = volume?.backups.at(-1);
  const notes = [];
  if (backup !== undefined) {
    const age = formatDuration(nowMs - Number(backup.atMs));
    notes.push(`Its newest backup is ${age} old, on ${formatNames(backup.nodes)}.`);
  } else if (isFolder) notes.push("Backups do not include bind mounts.");
  else if (volume !== undefined && !volume.offsiteAtMs) notes.push("No other node has a backup of it.");
  if (volume?.offsiteAtMs) {
    notes.push(`Its newest offsite backup is ${formatDuration(nowMs - Number(volume.offsiteAtMs))} old.`);
  }
  notes.push(
    (volume?.wantedCopies ?? 0) > 1
      ? "It is not mirrored yet."
      : `"hypercore up --copies 2" mirrors it to other nodes.`,
  );
  return {
    tone: isDown ? "bad" : "warn",
    verdict: "No copy",
    places: [{ node, state: isDown ? "unreachable" : "", tone: isDown ? "bad" : "idle" }],
    notes,
  };
}
