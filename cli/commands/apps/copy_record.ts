import { create, toJson } from "@bufbuild/protobuf";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { CopyRequestSchema, type VolumeOrigin } from "../../../proto/gen/hypercore/v1/origin_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { formatLines } from "../../output/mod.ts";
import type { Deployment, DeployTask } from "./deployment.ts";
import { type FilledPath, originOf } from "./mounts/filled.ts";

/**
 * Returns the task that tells the cluster which volumes are about to be filled, so that none is used if the command dies; none if there are
 * none. It must be planned after the tasks that copy, and come before them.
 */
export function planCopyRecord(
  unfilled: readonly FilledPath[],
  deployment: Deployment,
): DeployTask[] {
  const { project, options, api, action, io } = deployment;
  const sources = project.application.sources!;
  const incomplete = incompleteCopies(deployment);
  sources.copies.push(...unfilled.map(originOf));
  sources.abandonsMove = options.fromDocker !== undefined && incomplete.some(({ kind }) => kind === "docker");
  if (sources.copies.length === 0 && !sources.abandonsMove) return [];
  const deleted = incomplete.filter(({ volume, kind }) =>
    (kind === "docker" && sources.abandonsMove) || sources.copies.some((each) => each.volume === volume)
  ).map(({ volume }) =>
    `- deletes what an interrupted deployment has copied to the volume ${volume}, which no service has used`
  );
  const client = api.client(AppService);
  const request = { application: project.application.name, sources };
  const held = new AbortController();
  const end = () => {
    held.abort();
    Object.assign(sources, { copies: [], declared: [], copyId: "", abandonsMove: false });
  };
  return [{
    paragraph: { text: formatLines([...new Set(deleted)]), needsConsent: false },
    async record(interrupt) {
      const signal = AbortSignal.any([held.signal, interrupt.signal]);
      const stream = client.beginCopy(request, { signal, timeoutMs: 0 })[Symbol.asyncIterator]();
      sources.copyId = (await stream.next().catch(api.failure(action, interrupt))).value.copyId;
      // If the stream breaks, the id still tells the agent whether another client has taken over.
      stream.next().catch(() => {});
      await deployment.journal.add("copies", toJson(CopyRequestSchema, create(CopyRequestSchema, request)));
    },
    finish: () => Promise.resolve(end()),
    async undo() {
      try {
        if (sources.copyId === "") return;
        await client.cancelCopy(request, { timeoutMs: 0 }).catch(
          api.failure("Cannot delete the unused copies"),
        );
      } catch (error) {
        await io.err(formatLines([`warning: ${reasonOf(error)}`]));
      } finally {
        end();
      }
    },
  }];
}

/** Returns the copies that an interrupted deployment has begun. Their volumes count as missing. */
export function incompleteCopies({ known }: Pick<Deployment, "known">): VolumeOrigin[] {
  return known.folders?.origins.filter(({ isIncomplete }) => isIncomplete) ?? [];
}

/** Reports whether a volume is one of the {@linkcode incompleteCopies}. */
export function isIncomplete(name: string, deployment: Pick<Deployment, "known">): boolean {
  return incompleteCopies(deployment).some(({ volume }) => volume === name);
}
