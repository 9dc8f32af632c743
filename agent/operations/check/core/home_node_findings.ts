import type { AppHome } from "../../../../proto/gen/hypercore/v1/home_pb.ts";
import type { InventoryVolume } from "../../../../proto/gen/hypercore/v1/inventory_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { homeDirectoryText } from "../../../spec/home/home_text.ts";
import type { ManagingNode } from "../../../storage/volumes/home_node_records.ts";
import type { Finding } from "./finding.ts";
import { someOf } from "./snapshot.ts";

/**
 * Returns a check result for each of an application's managed directories, saying whether its files are
 * available on the node that has the project directory. If that node was declared lost, an unavailable
 * directory is no cause for a warning, because nobody is there to read it.
 */
export function homeNodeFindings(application: string, home: AppHome | undefined): Finding[] {
  if (home === undefined) return [];
  return home.folders.flatMap((state): Finding[] => {
    const line = {
      topic: "folder",
      subject: application,
      text: homeDirectoryText(state, home),
      remedy: "",
    } as const;
    const directory = state.folder!;
    const hasLateChanges = directory.lateChanges.length > 0;
    if (home.isLost) return [{ ...line, status: "ok", isNote: true }];
    if (state.absence === "") return [{ ...line, status: "ok", isNote: hasLateChanges }];
    const summary = { text: `it has a managed directory that is unavailable on ${home.node}`, remedy: "" };
    const warning = { ...line, status: "warning", blamed: [home.nodeId] } as const;
    if (hasLateChanges) return [warning];
    // Clear `original`, so that the warning about the unavailable managed directory does not mention where
    // the old directory from before the conversion is kept. That is irrelevant to the warning.
    const text = homeDirectoryText({ ...state, folder: { ...directory, original: "" } }, home);
    return [{ ...warning, text, summary }];
  });
}

/**
 * Returns the warning that an application's former home node still has its managed directories, in which
 * every access now fails. `checkout` is the quoted command that makes that node the home node again.
 */
export function formerHomeNodeFinding(
  { application, node, folders }: ManagingNode,
  checkout: string,
): Finding {
  return {
    status: "warning",
    topic: "folder",
    subject: application,
    aspect: node,
    text: `${node} is no longer its home node, so every access to ${
      someOf(folders.map(({ path }) => path))
    } fails there`,
    remedy: `as root on ${node}, ${checkout} makes ${node} the home node again. Or ` +
      `"${commandLine`hypercore volume remove ${folders[0].path}`}" frees that path, and deletes no data`,
  };
}

/**
 * Returns the finding about an application that is down and still has volumes. It is not a warning, because
 * keeping the data is the purpose of `hypercore down`.
 */
export function keptDataFinding(application: string, volumes: readonly InventoryVolume[]): Finding {
  const places = volumes.map(({ name, directory, node }) => `${directory || name} on ${node!.name}`);
  return {
    status: "ok",
    topic: "data",
    subject: application,
    text: `it is not deployed, and keeps its data: ${someOf(places)}`,
    remedy:
      `"hypercore up" in its directory starts it, and "${commandLine`hypercore remove --purge ${application}`}" deletes all its data`,
  };
}

/**
 * Returns the check result for replicas that are running on a node other than their usual one (the home
 * node). Its status is `ok`, because they can serve from other nodes.
 */
export function absenceFinding(application: string, text: string): Finding {
  return { status: "ok", topic: "home", subject: application, text, remedy: "", isNote: true };
}
