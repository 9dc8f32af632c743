import { BeaconService, type BeaconView } from "../../../proto/gen/hypercore/v1/beacon_pb.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import { connectApi } from "../../client/mod.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { formatAge, formatTable, printable } from "../../output/mod.ts";

const HEADER = [
  "NAME",
  "VERIFIED",
  "LATENCY",
  "JITTER",
  "LOSS",
  "QUEUE",
  "PRICE",
  "REPUTATION",
  "SEEN",
  "OBSERVERS",
  "AGE",
  "CAPABILITIES",
];

/** Runs `hypercore beacon`. Prints measurements, prices and reputation of the nodes. */
export async function beacon(options: ClientOptions & { json?: true }, io: Io): Promise<void> {
  const api = connectApi(options, io);
  const { beacons, registry, registryReason } = await api.client(BeaconService).list({})
    .catch(api.failure("Cannot list beacons"));
  beacons.sort((a, b) => compareTexts(a.nodeName, b.nodeName));
  if (options.json) {
    const shown = {
      registry,
      ...(registryReason !== "" && { registryReason }),
      beacons: beacons.map(viewJson),
    };
    await io.out(`${JSON.stringify(shown, null, 2)}\n`);
    return;
  }
  await io.out(formatTable(
    HEADER,
    beacons.map((view) => [
      view.isSelf ? `${view.nodeName}*` : view.nodeName,
      view.verified ? "yes" : "no",
      formatNumber(view.latencyMs, " ms", 1),
      formatNumber(view.jitterMs, " ms", 1),
      formatNumber(view.packetLoss, " %", 1),
      String(view.queueDepth),
      String(view.pricePerGb),
      formatNumber(view.reputation, "", 2),
      formatNumber(view.ownScore, ` of ${view.ownWeight.toFixed(0)}`, 2),
      String(view.observers),
      view.beaconAtMs === 0n ? "" : formatAge(Date.now() - Number(view.beaconAtMs)),
      view.capabilities.join(","),
    ]),
  ));
  const reason = registryReason === "" ? "" : `: ${printable(registryReason)}`;
  await io.out(`registry: ${registry}${reason}\n`);
}

function viewJson(view: BeaconView) {
  const { $typeName: _type, $unknown: _unknown, nodeName: node, beaconAtMs, ...rest } = view;
  return { node, ...rest, beaconAtMs: Number(beaconAtMs) };
}

function formatNumber(value: number | undefined, unit: string, digits: number): string {
  return value === undefined ? "" : `${value.toFixed(digits)}${unit}`;
}
