import { create, toJson } from "@bufbuild/protobuf";
import { type Application, AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { CopyRequestSchema, type VolumeOrigin } from "../../../../proto/gen/hypercore/v1/origin_pb.ts";
import type { Interrupt } from "../../../interrupt.ts";
import { formatLines } from "../../../output/mod.ts";
import type { Deployment } from "../deployment/deployment.ts";
import { type FilledPath, originOf } from "./filled.ts";
import type { Paragraph } from "../deployment/question.ts";

/** Completes the list of the volumes that a deployment fills, after all else is planned. Returns what the user should know about it. */
export function planCopyRecord(
  unfilled: readonly FilledPath[],
  deployment: Deployment,
): Paragraph {
  const { project, options } = deployment;
  const sources = project.application.sources!;
  const incomplete = incompleteCopies(deployment);
  sources.copies.push(...unfilled.map(originOf));
  sources.abandonsMove = options.fromDocker !== undefined && incomplete.some(({ kind }) => kind === "docker");
  const deleted = incomplete.filter(({ volume, kind }) =>
    (kind === "docker" && sources.abandonsMove) || sources.copies.some((each) => each.volume === volume)
  ).map(({ volume }) =>
    `- deletes the data that an interrupted deployment copied to the volume ${volume}; no service has used that data`
  );
  return { text: formatLines([...new Set(deleted)]), needsConsent: false };
}

/** Reports whether a deployment fills volumes, or gives up those of an interrupted move. */
export function hasCopies({ sources }: Application): boolean {
  return sources!.copies.length > 0 || sources!.abandonsMove;
}

/**
 * Tells the cluster which volumes are about to be filled, so that none is used if the command dies, and sets `MountSources.copy_id`. Keeps
 * other clients from copying until the result is disposed; undefined without such volumes.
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
  // If the stream breaks, the id still tells the agent whether another client has taken over.
  stream.next().catch(() => {});
  await journal.add("copies", toJson(CopyRequestSchema, request));
  return lock.move();
}

/** Deletes the volumes of {@linkcode beginCopy}, unless a revision has got them. */
export async function cancelCopy(
  { name, sources }: Application,
  { api }: Pick<Deployment, "api">,
): Promise<void> {
  await api.client(AppService).cancelCopy({ application: name, sources }, { timeoutMs: 0 })
    .catch(api.failure("Cannot delete the unused copies"));
}

/** Returns the copies that an interrupted deployment has begun. Their volumes count as missing. */
export function incompleteCopies({ known }: Pick<Deployment, "known">): VolumeOrigin[] {
  return known.folders?.origins.filter(({ isIncomplete }) => isIncomplete) ?? [];
}

/** Reports whether a volume is one of the {@linkcode incompleteCopies}. */
export function isIncomplete(name: string, deployment: Pick<Deployment, "known">): boolean {
  return incompleteCopies(deployment).some(({ volume }) => volume === name);
}
