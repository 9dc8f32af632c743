import { parseEnv } from "node:util";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import {
  DEFAULT_CLUSTER_BIND,
  DEFAULT_CONTAINERD_NS,
  DEFAULT_STATE_DIR,
  DEFAULT_SUBNET,
} from "../agent/mod.ts";
import { CommandError } from "../../exit.ts";
import { DEFAULT_DATA_DIR } from "../../options/mod.ts";
import { parseHostPort } from "../../parse/host_port.ts";
import { envName, SETTINGS_PATH } from "../../options/settings.ts";

/** Settings of the installed agent that say what it uses of the machine. */
export interface AgentSettings {
  dataDir: string;
  stateDir: string;
  containerdNamespace: string;
  subnet: string;
  /** Port of gossip and of calls between nodes. */
  clusterPort: number;
}

/**
 * Reads the settings as the service gets them: from {@linkcode SETTINGS_PATH}, else from the TOML file named there, else the
 * defaults. `read` returns undefined for a missing file. Throws {@linkcode CommandError} if they are malformed.
 */
export async function readAgentSettings(read: (path: string) => string | undefined): Promise<AgentSettings> {
  try {
    const env: Record<string, string | undefined> = parseEnv(read(SETTINGS_PATH) ?? "");
    const config = env[envName("config")];
    const file = config ? (await import("smol-toml")).parse(read(config) ?? "") : {};
    const setting = (flag: string, usual: string) => env[envName(flag)] || String(file[flag] ?? usual);
    return {
      dataDir: setting("data-dir", DEFAULT_DATA_DIR),
      stateDir: setting("state-dir", DEFAULT_STATE_DIR),
      containerdNamespace: setting("containerd-ns", DEFAULT_CONTAINERD_NS),
      subnet: setting("subnet", DEFAULT_SUBNET),
      clusterPort: parseHostPort(setting("cluster-bind-addr", DEFAULT_CLUSTER_BIND)).port,
    };
  } catch (error) {
    if (error instanceof CommandError) throw error;
    const reason = reasonOf(error).split("\n")[0];
    throw new CommandError(`Cannot use the settings of "${SETTINGS_PATH}": ${reason}`, 1, { cause: error });
  }
}
