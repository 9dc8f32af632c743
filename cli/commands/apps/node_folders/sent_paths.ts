/**
 * Small files and folders of the node that services only read, such as their configuration. They are sent with the application like those
 * of the project, so that no service needs that node. Only root on it reads them; other deployments keep what was last sent.
 */

import { create } from "@bufbuild/protobuf";
import { commonFolder, namedNode } from "../../../../agent/spec/folders.ts";
import { MAX_CONTENTS } from "../../../../agent/scheduling/apps/core/limits.ts";
import type { ContentFile } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { GetFoldersResponse, SentPath } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { ProjectFileSchema } from "../../../../proto/gen/hypercore/v1/project_pb.ts";
import { Contents } from "../../../compose/contents.ts";
import { MAX_CONTENTS_BYTES } from "../../../compose/limits.ts";
import type { ComposeApplication } from "../../../compose/types.ts";
import { untilInterrupted } from "../../../interrupt.ts";
import { type Bind, bindsOf, dataBinds, isProtected, type Wanted } from "./binds.ts";
import type { NodeView } from "./conversions.ts";
import type { SmallContent } from "./small_content.ts";
import { entriesToRead, survey, type Surveyor } from "./survey.ts";

/** A path whose content a deployment has. */
export interface Sent extends Pick<SentPath, "path" | "realPath" | "node"> {
  binds: readonly Bind[];
  /** `new` needs consent, `read` was read again, and `kept` is as an earlier deployment has sent it. */
  state: "new" | "read" | "kept";
}

type Known = Pick<GetFoldersResponse, "folders" | "files">;

/** Replaces the mounts of such paths by their contents. */
export async function sendSmallPaths(
  deployment: Surveyor & { known: Known; wanted: Wanted; excluded: readonly string[] },
): Promise<Sent[]> {
  const { project, known } = deployment;
  const candidates = sendableBinds(deployment);
  const { sent, stay } = await readOwnPaths(Map.groupBy(candidates, ({ path }) => path), deployment);
  const rest = candidates.filter(({ path }) =>
    !stay.includes(path) && !sent.some((each) => each.path === path)
  );
  sent.push(...keepSentPaths(rest, known));
  for (const { path, binds: [{ service, mount: { target } }] } of sent) {
    project.application.project?.files.push(
      create(ProjectFileSchema, { path, service: service.name, target }),
    );
  }
  return sent;
}

/** Returns the mounts whose paths are sent if they are small. */
export function sendableBinds(
  deployment: Surveyor & { wanted: Wanted; excluded: readonly string[] },
): Bind[] {
  const { project, known, wanted, excluded } = deployment;
  const before = known.folders?.sent ?? [];
  const all = bindsOf(project.application.services);
  const written = all.filter(({ mount }) => !mount.readOnly).map(({ path }) => path);
  return dataBinds(all, excluded).filter(({ path, service }) =>
    commonFolder([path], written) === undefined && !service.isGlobal && !service.template!.onePerNode &&
    namedNode(service.template!) === undefined &&
    (isProtected(service, wanted) || before.some((each) => each.path === path))
  );
}

/** Replaces those of these mounts that an earlier deployment has sent by what it has sent. */
export function keepSentPaths(binds: readonly Bind[], { folders, files }: Known): Sent[] {
  return (folders?.sent ?? []).flatMap(({ path, realPath, node }) => {
    const kept = binds.filter((bind) => bind.path === path && bind.mount.readOnly).flatMap((bind) => {
      const found = files.find(({ service, file }) =>
        service === bind.service.name && file!.target === bind.mount.target
      );
      if (found !== undefined) replace(bind, found.file!);
      return found === undefined ? [] : [bind];
    });
    return kept.length === 0 ? [] : [{ path, realPath, node, binds: kept, state: "kept" as const }];
  });
}

/** Sends the paths that are this node's. Those that `stay` are here too, but cannot be sent. */
async function readOwnPaths(
  paths: ReadonlyMap<string, Bind[]>,
  deployment: Surveyor & { known: Known },
): Promise<{ sent: Sent[]; stay: string[] }> {
  const { project, root, known, api, action, io } = deployment;
  const sent: Sent[] = [];
  const stay: string[] = [];
  if (root === undefined || paths.size === 0) return { sent, stay };
  const { nodes, called, missing } = await survey([...paths.keys()], deployment);
  const members = [...nodes.map(({ node }) => node), ...Object.keys(missing)];
  const { smallContent } = await import("./small_content.ts");
  using interrupt = untilInterrupted(io);
  const local = root.sources(await entriesToRead([...paths.keys()], root));
  for (const [path, binds] of paths) {
    // The path of a node that is lost or removed passes to the next root who has it.
    const earlier = known.folders?.sent.find((each) => each.path === path && members.includes(each.node));
    if (
      (earlier?.node ?? called.node) !== called.node ||
      !["file", "folder"].includes(called.facts.get(path)!.kind)
    ) continue;
    const { realPath, kind } = called.facts.get(path)!;
    const part = { path: realPath, excluded: [], subpath: kind === "file" ? "file" : "" };
    const isKnown = earlier?.realPath === realPath;
    const content = isSettled(path, { nodes, application: project.application.name })
      ? await smallContent(local.pack([part], interrupt.signal)).catch(
        api.failure(action, interrupt),
      )
      : undefined;
    if (content === undefined || !attach(content, { binds, project })) stay.push(path);
    else sent.push({ path, realPath, node: called.node, binds, state: isKnown ? "read" : "new" });
  }
  return { sent, stay };
}

/** Reports whether a copy of the called node's path can stand for it. */
function isSettled(
  path: string,
  { nodes, application }: { nodes: readonly NodeView[]; application: string },
): boolean {
  return nodes.every(({ isCalled, facts, users }) => {
    const overlapping = users.filter((user) => commonFolder([user.path], [path]) !== undefined);
    if (!isCalled) return overlapping.every((user) => user.application !== application);
    // A link to a file is how programs such as certbot switch to a new version.
    const { kind, realPath } = facts.get(path)!;
    return (kind !== "file" || realPath === path) && overlapping.every(({ readOnly }) => readOnly);
  });
}

/** Returns false if the application has no room for it. */
function attach(
  { data, access, isDirectory }: SmallContent,
  { binds, project: { application } }: { binds: readonly Bind[]; project: ComposeApplication },
): boolean {
  const bytes = application.contents.reduce((sum, content) => sum + content.data.length, data.length);
  if (bytes > MAX_CONTENTS_BYTES || application.contents.length >= MAX_CONTENTS) return false;
  const contents = new Contents(application.name);
  for (const bind of binds) {
    replace(bind, contents.add(data, { path: bind.mount.target, access, isDirectory }));
  }
  const [content] = contents.all;
  if (!application.contents.some(({ digest }) => digest === content.digest)) {
    application.contents.push(content);
  }
  return true;
}

function replace({ service: { template }, mount }: Bind, file: ContentFile): void {
  template!.mounts = template!.mounts.filter((each) => each !== mount);
  template!.files.push(file);
}
