import { connectApi } from "../../client/mod.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printDone } from "../../output/done.ts";
import { importVolume } from "./import.ts";

/** Size of a tar archive without files, which consists of two blocks of zeros. */
const EMPTY_ARCHIVE_BYTES = 1_024;

/** Runs `hypercore volume create NAME`, which creates an empty volume, such as an `external` one of a Compose file. */
export async function volumeCreate(
  name: string,
  options: ClientOptions & { node?: string; json?: true },
  io: Io,
): Promise<void> {
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  const archive = ReadableStream.from([new Uint8Array(EMPTY_ARCHIVE_BYTES)]);
  const node = await importVolume({ name, node: options.node, archive }, { api, interrupt, verb: "create" });
  await io.out(options.json ? `${JSON.stringify({ name, node })}\n` : `${name}  ${node}\n`);
  await printDone(`Created the empty volume "${name}" on ${node}.`, io, options);
}
