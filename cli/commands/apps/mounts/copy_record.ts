import { create, toJson } from "@bufbuild/protobuf";
import { type Application, AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { CopyRequestSchema, type VolumeOrigin } from "../../../../proto/gen/hypercore/v1/origin_pb.ts";
import type { Interrupt } from "../../../interrupt.ts";
import { formatLines } from "../../../output/mod.ts";
import type { Deployment } from "../deployment/deployment.ts";
import { originOf, type SeededPath } from "./seeded.ts";
import type { Paragraph } from "../deployment/question.ts";

/**
 * Adds the `unseeded` paths to the list of volumes that a deployment fills with initial data. Call this after
 * all other planning. Returns the paragraph of the plan that says which data from interrupted earlier
 * deployments will be deleted.
 */
export function planCopyRecord(
  unseeded: readonly SeededPath[],
  deployment: Deployment,
): Paragraph {
  const { project, options } = deployment;
  const sources = project.application.sources!;
  const incomplete = incompleteCopies(deployment);
  sources.copies.push(...unseeded.map(originOf));
  sources.abandonsMove = options.fromDocker !== undefined && incomplete.some(({ kind }) => kind === "docker");
  const deleted = incomplete.filter(({ volume, kind }) =>
    (kind === "docker" && sources.abandonsMove) || sources.copies.some((each) => each.volume === volume)
  ).map(({ volume }) =>
    `- deletes the data that an interrupted deployment copied to the volume ${volume}; no service has used that data`
  );
  return { text: formatLines([...new Set(deleted)]), needsConsent: false };
}

/**
 * Returns whether a deployment copies initial files into volumes (seeding), or discards the volumes of an
 * interrupted migration from Docker.
 */
export function hasCopies({ sources }: Application): boolean {
  return sources!.copies.length > 0 || sources!.abandonsMove;
}

/**
 * Tells the cluster which volumes are about to be seeded, so that a partial volume is never used if the
 * command dies. Sets `MountSources.copy_id`. Returns a lock that keeps other clients from copying until it is
 * disposed, or undefined if there is nothing to seed.
 */
export async function beginCopy(
  application: Application,
  { journal, api, action, interrupt }: Deployment & { interrupt: Interrupt },
): Promise<Disposable | undefined> {
  if (!hasCopies(application)) return undefined;
  const request = create(CopyRequestSchema, { application: application.name, sources: application.sources });
  using lock = new DisposableStack();
  const held = lock.adopt(new AbortController(), (each) => each.abort());
  const signal = AbortSignal.any([held.signal, interrupt.signal]);
  const stream = api.client(AppService).beginCopy(request, { signal, timeoutMs: 0 })[Symbol.asyncIterator]();
  application.sources!.copyId = (await stream.next().catch(api.failure(action, interrupt))).value.copyId;
  // The agent holds the application's lock on copying data for as long as this stream is open. Ignore a break
  // of the stream, although it releases the lock. If another client begins to copy afterwards, the agent
  // detects that from `copyId`.
  stream.next().catch(() => {});
  await journal.add("copies", toJson(CopyRequestSchema, request));
  return lock.move();
}

/** Deletes the volumes announced by {@linkcode beginCopy}, unless a revision already uses them. */
export async function cancelCopy(
  { name, sources }: Application,
  { api }: Pick<Deployment, "api">,
): Promise<void> {
  await api.client(AppService).cancelCopy({ application: name, sources }, { timeoutMs: 0 })
    .catch(api.failure("Cannot delete the unused copies"));
}

/** Returns the volumes that an interrupted deployment began to seed. They are treated as missing. */
export function incompleteCopies({ known }: Pick<Deployment, "known">): VolumeOrigin[] {
  return known.folders?.origins.filter(({ isIncomplete }) => isIncomplete) ?? [];
}

/**
 * Reports whether an interrupted deployment began to fill this volume with files and did not finish. See
 * {@linkcode incompleteCopies}.
 */
export function isIncomplete(name: string, deployment: Pick<Deployment, "known">): boolean {
  return incompleteCopies(deployment).some(({ volume }) => volume === name);
}
