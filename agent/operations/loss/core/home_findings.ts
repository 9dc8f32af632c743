import type { AppHome } from "../../../../proto/gen/hypercore/v1/home_pb.ts";
import type { InventoryVolume } from "../../../../proto/gen/hypercore/v1/inventory_pb.ts";
import { homeFolderText } from "../../../spec/home/home_text.ts";
import type { CoveringNode } from "../../../storage/volumes/home_records.ts";
import type { Finding } from "./finding.ts";
import { someOf } from "./snapshot.ts";

/** Returns a finding for each covered folder. Nobody reads those of a lost home, so they are no warning. */
export function homeFindings(application: string, home: AppHome | undefined): Finding[] {
  return (home?.folders ?? []).map((state) => ({
    status: state.absence === "" || home!.isLost ? "ok" : "warning",
    topic: "folder",
    subject: application,
    text: homeFolderText(state, home!),
    remedy: "",
  }));
}

/** Returns the warning about the failing mounts that a former home keeps. */
export function formerHomeFinding({ application, node, folders }: CoveringNode): Finding {
  return {
    status: "warning",
    topic: "folder",
    subject: application,
    aspect: node,
    text: `${node} is no longer its home, so every access to ${
      someOf(folders.map(({ path }) => path))
    } fails there`,
    remedy: `as root on ${node}, "hypercore checkout ${application} FOLDER" takes the project back, and ` +
      `"hypercore volume remove ${folders[0].path}" releases that path and deletes no data`,
  };
}

/** Returns the finding about an application that is down and still has volumes. That is what `down` is for, so it is no warning. */
export function keptDataFinding(application: string, volumes: readonly InventoryVolume[]): Finding {
  const places = volumes.map(({ name, directory, node }) => `${directory || name} on ${node!.name}`);
  return {
    status: "ok",
    topic: "data",
    subject: application,
    text: `it is not deployed, and keeps its data: ${someOf(places)}`,
    remedy:
      `"hypercore up" in its directory starts it, and "hypercore remove --purge ${application}" deletes all its data`,
  };
}

/** Returns the finding about replicas that are away from their home. They can serve elsewhere, so it is no warning. */
export function absenceFinding(application: string, text: string): Finding {
  return { status: "ok", topic: "home", subject: application, text, remedy: "" };
}
