import { existsSync } from "node:fs";
import { PlainCopy } from "../../../../agent/node/root_access.ts";
import { originalText } from "../../../../agent/spec/home_text.ts";
import { NodeService } from "../../../../proto/gen/hypercore/v1/node_pb.ts";
import { PlaceService } from "../../../../proto/gen/hypercore/v1/place_pb.ts";
import { enteredFolder } from "../../../compose/in_place.ts";
import { UsageError } from "../../../exit.ts";
import { untilInterrupted } from "../../../interrupt.ts";
import { formatLines, printable } from "../../../output/mod.ts";
import type { DeployTask } from "../deployment.ts";
import { liftBarrier } from "../docker/barrier.ts";
import { DockerEngine } from "../docker/engine.ts";
import type { Surveyor } from "../node_folders/survey.ts";
import { requireNoSharers } from "./shared_volumes.ts";

/**
 * Returns the task of `--no-in-place`; none if this node has no folder of the application. A folder of the project that services only read
 * becomes a plain one, which later deployments send. Any other disappears, because a copy would soon be stale. Throws
 * {@linkcode UsageError} if the folders are on another machine.
 */
export async function planEnding({ project, known, root, api, action, io }: Surveyor): Promise<DeployTask[]> {
  const places = await root?.places() ?? [];
  const application = project.application.name;
  if (root === undefined || places.length === 0) {
    if (known.home === undefined || known.home.isLost) return [];
    throw new UsageError(
      `${action}: its folders are in place on ${printable(known.home.node)}; run --no-in-place as root there`,
    );
  }
  const { nodeName } = await api.client(NodeService).info({}).catch(api.failure(action));
  if (known.home?.node === nodeName) await requireNoSharers(places, { known, api, action });
  const ends = places.filter(({ isPlaced }) => isPlaced).map((stored) => {
    const place = { ...stored, path: stored.movedTo ?? stored.path };
    const mounts = project.localMounts.filter(({ path }) => enteredFolder(path, [place]));
    const isSource = mounts.length > 0 && mounts.every(({ isReadOnly }) => isReadOnly);
    return { ...place, keepsFiles: isSource && known.home?.node === nodeName };
  });
  const lines = ends.map(({ path, volume, keepsFiles, isMountPoint }) =>
    keepsFiles
      ? `! makes ${path} a plain folder with its current files, whose edits later deployments send`
      : `! ${
        isMountPoint ? "uncovers the stale files of the file system at" : "removes the path"
      } ${path}; ` +
        `the live files stay in the volume ${volume}, so change the backup jobs that read them here`
  );
  const copies: PlainCopy[] = [];
  const held = new DisposableStack();
  return [{
    paragraph: { text: formatLines(lines), needsConsent: lines.length > 0, isOnce: true },
    async undo() {
      using _held = held;
      for (const copy of copies) await copy.discard();
    },
    async accept() {
      using interrupt = untilInterrupted(io);
      const fail = api.failure(action, interrupt);
      for (const each of ends) {
        if (each.keepsFiles) copies.push(held.use(await root.plainCopy(each).catch(fail)));
      }
      await PlainCopy.requireRoom(copies, interrupt.signal).catch(fail);
      for (const { path, isPlaced } of places) {
        if (!isPlaced) await root.endPlace(path);
      }
    },
    async finish() {
      using interrupt = untilInterrupted(io);
      const fail = api.failure(`Cannot end the folders in place of "${application}"`, interrupt);
      using _held = held;
      for (const copy of copies) {
        for (const step of ["begin", "finish", "install"] as const) {
          await copy[step](interrupt.signal).catch(fail);
        }
      }
      for (const { path } of ends) await root.endPlace(path).catch(fail);
      await api.client(PlaceService).settle({ application }, interrupt.callOptions).catch(fail);
      await io.err(
        formatLines(ends.filter(({ original = "" }) => existsSync(original)).flatMap(originalText)),
      );
      const engine = DockerEngine.find(io);
      if (await engine?.answers()) await liftBarrier(application, engine!);
    },
  }];
}
