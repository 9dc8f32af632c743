import type { ProxySettings } from "../../../runtime/lib/proxy_settings.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { SETTINGS_PATH } from "../../options/settings.ts";
import {
  DIRECTORIES_SERVICE,
  executablePath,
  type InstalledFile,
  type Layout,
  SERVICE,
  SHUTDOWN_SERVICE,
} from "./layout.ts";
import { withProxy } from "../agent/http_proxy.ts";

/** Directory into which self-extracting executables unpack themselves. */
export const CACHE_DIR = "/var/cache/hypercore";

/** A change that an installation, upgrade or removal makes to the machine. */
export type Step =
  /** Writes a text file. With `isPrivate`, only its owner can read it. */
  | { kind: "write"; path: string; text: string; isPrivate: boolean }
  | { kind: "remove"; path: string }
  /** Creates a directory if it is missing, and makes it accessible only to root. */
  | { kind: "directory"; path: string }
  | { kind: "link"; path: string; target: string }
  /**
   * Copies the executable. With `isRunning`, restarts the service, and rolls back to the previous executable if the restart fails.
   */
  | { kind: "executable"; from: string; to: string; isRunning: boolean }
  | { kind: "systemctl"; args: readonly string[] };

/** State of the systemd service; undefined if systemd does not run on the machine. */
export type ServiceState = { isActive: boolean; isEnabled: boolean } | undefined;

/** State of the machine before an installation. */
export interface Found {
  /** Returns the text of a file; undefined if it does not exist. */
  read: (path: string) => string | undefined;
  /** Path of the executable to install; undefined if it is installed already. */
  executable: string | undefined;
  service: ServiceState;
  /** New content of the agent's settings file. Absent if the existing settings need not change. */
  newSettings?: string;
  /** HTTP proxy to add to the settings, unless they already configure one. */
  proxy?: ProxySettings;
}

/** Returns the steps that complete the installation; none if everything is installed. */
export function planInstall(
  files: readonly InstalledFile[],
  layout: Layout,
  { read, executable, service, proxy, ...found }: Found,
): Step[] {
  const settings = read(SETTINGS_PATH);
  const wanted = settings === undefined ? undefined : withProxy(found.newSettings ?? settings, proxy);
  const newSettings = wanted === settings ? undefined : wanted;
  const changed = files.filter(({ path, text, isSettings }) => {
    const present = read(path);
    return present === undefined || (present !== text && !isSettings);
  });
  const steps: Step[] = changed.map(({ path, text, isSettings = false }) => {
    // Make the settings file private, because it can contain a join token, a gossip key or the password of a
    // proxy.
    return {
      kind: "write",
      path,
      text: path === SETTINGS_PATH ? withProxy(text, proxy) : text,
      isPrivate: isSettings,
    };
  });
  if (newSettings !== undefined) {
    steps.push({ kind: "write", path: SETTINGS_PATH, text: newSettings, isPrivate: true });
  }
  steps.push(...reloadsAfter(changed));
  const isUnitNew = changed.some(({ path }) => /\.service($|\.d\/)/.test(path));
  if (service !== undefined && isUnitNew) steps.push({ kind: "systemctl", args: ["daemon-reload"] });
  if (executable !== undefined) {
    const isRunning = service?.isActive === true;
    steps.push({ kind: "executable", from: executable, to: executablePath(layout), isRunning });
  }
  if (service === undefined) return steps;
  if (!service.isActive || !service.isEnabled) {
    steps.push({ kind: "systemctl", args: ["enable", "--now", SERVICE] });
  } else if ((isUnitNew || newSettings !== undefined) && executable === undefined) {
    steps.push({ kind: "systemctl", args: ["restart", SERVICE] });
  }
  return steps;
}

/** Returns the steps that uninstall the agent. Settings and data are kept. */
export function planUninstall(
  files: readonly InstalledFile[],
  layout: Layout,
  { exists, service }: { exists: (path: string) => boolean; service: ServiceState },
): Step[] {
  const present = files.filter(({ path, isSettings }) => !isSettings && exists(path));
  const hasUnit = present.some(({ path }) => path.endsWith(`/${SERVICE}`));
  const steps: Step[] = [];
  if (service !== undefined && hasUnit) {
    steps.push({ kind: "systemctl", args: ["disable", "--now", SERVICE] });
  }
  const others = [SHUTDOWN_SERVICE, DIRECTORIES_SERVICE].filter((name) =>
    present.some(({ path }) => path.endsWith(`/${name}`))
  );
  if (service !== undefined && others.length > 0) {
    steps.push({ kind: "systemctl", args: ["stop", ...others] });
  }
  const remove = (path: string): Step => ({ kind: "remove", path });
  steps.push(...present.map(({ path }) => remove(path)), ...reloadsAfter(present));
  if (service !== undefined && hasUnit) steps.push({ kind: "systemctl", args: ["daemon-reload"] });
  // Remove the cache last, because this program may be running from it.
  steps.push(...[executablePath(layout), CACHE_DIR].filter(exists).map(remove));
  return steps;
}

function reloadsAfter(changed: readonly InstalledFile[]): Step[] {
  return changed.flatMap(({ reloads }) => reloads ? [{ kind: "systemctl", args: ["reload", reloads] }] : []);
}

/** Describes a step for the user. */
export function stepText(step: Step): string {
  switch (step.kind) {
    case "write":
    case "remove":
      return `${step.kind} ${step.path}`;
    case "directory":
      return `create ${step.path}`;
    case "link":
      return `link ${step.path} to ${step.target}`;
    case "executable":
      return `write ${step.to}${step.isRunning ? ", restart the agent" : ""}`;
    case "systemctl":
      return commandLine`systemctl ${step.args}`;
  }
}
