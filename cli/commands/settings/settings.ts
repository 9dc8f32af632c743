import { isSettingName, SETTINGS } from "../../../agent/settings/definitions.ts";
import { type Setting, SettingsService } from "../../../proto/gen/hypercore/v1/settings_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { firstOf } from "../../../runtime/lib/wording/repeats.ts";
import { type Api, connectApi } from "../../client/mod.ts";
import { exitCode, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { envName } from "../../options/settings.ts";
import { formatLines, formatTable } from "../../output/mod.ts";
import { parseHsts } from "../../parse/hsts.ts";

/** Maximum number of node names to list in one line. */
const MAX_NAMED_NODES = 8;

type Options = ClientOptions & { json?: true };

/** A setting's name and new values. An empty list unsets the setting. */
interface Change {
  name: string;
  values: string[];
}

/** Runs `hypercore settings`. Prints the cluster's settings and their values. */
export async function settingsList(options: Options, io: Io): Promise<void> {
  const api = connectApi(options, io);
  const { settings } = await api.client(SettingsService).list({}).catch(
    api.failure("Cannot list the settings"),
  );
  const rows = settings.map(({ name, values, suspended, differingNodes }) => [
    name,
    values.join(" "),
    [
      suspended && 'quarantined, because a revoked node set it: set it again, or see "hypercore node review"',
      differingNodes.length > 0 && `overridden by an agent flag on ${nodesText(differingNodes)}`,
    ].filter(Boolean).join("; "),
  ]);
  await io.out(
    options.json
      ? `${JSON.stringify(settings.map(settingJson), null, 2)}\n`
      : formatTable(["NAME", "VALUE", "NOTE"], rows),
  );
}

/** Runs `hypercore settings set NAME VALUE…`, and without values `hypercore settings unset NAME`. */
export async function settingsSet({ name, values }: Change, options: Options, io: Io): Promise<number> {
  const change = { name, values: values.flatMap((text) => apiValues(name, text, io)) };
  const { setting, pendingNodes } = await changeSetting(change, { api: connectApi(options, io), io });
  const source = values.length === 0 ? ", as the flag of the cluster's first node says" : "";
  await io.out(
    options.json ? `${JSON.stringify({ ...settingJson(setting), pendingNodes }, null, 2)}\n` : formatLines([
      setting.values.length === 0 ? `${name} is not set` : `${name} is ${setting.values.join(" ")}${source}`,
    ]),
  );
  return exitCode.ok;
}

/** Changes a cluster setting, and warns about nodes on which the new value is not in effect. */
export async function changeSetting(
  change: Change,
  { api, io }: { api: Api; io: Io },
): Promise<{ setting: Setting; pendingNodes: string[] }> {
  const { setting, pendingNodes } = await api.client(SettingsService).set(change)
    .catch(api.failure(`Cannot set "${change.name}"`));
  const { name, differingNodes } = setting!;
  if (differingNodes.length > 0) {
    await io.err(formatLines([
      `warning: the agent's own --${name} overrides this setting on ${nodesText(differingNodes)}; ` +
      `remove it there (${envName(name)} in /etc/default/hypercore), and restart the agent`,
    ]));
  }
  if (pendingNodes.length > 0) {
    await io.err(formatLines([
      `warning: not confirmed by ${
        nodesText(pendingNodes)
      }; a node applies the change once it is reachable and healthy`,
    ]));
  }
  return { setting: setting!, pendingNodes };
}

/**
 * Converts a command-line argument to a setting's values. As in the agent's environment variables, a list may
 * be comma-separated. Throws {@linkcode UsageError}.
 */
function apiValues(name: string, text: string, io: Io): string[] {
  try {
    if (name === "hsts") return [parseHsts(text)];
    if (name === "acme-eab" && text.startsWith("@")) return [io.readTextFile(text.slice(1)).trim()];
    return isSettingName(name) && SETTINGS[name].isList ? text.split(",") : [text];
  } catch (cause) {
    throw new UsageError(`Cannot set "${name}": ${reasonOf(cause)}`, { cause });
  }
}

function settingJson({ name, values, suspended, differingNodes }: Setting) {
  return { name, values, isSuspended: suspended, differingNodes };
}

function nodesText(names: readonly string[]): string {
  return firstOf(names, MAX_NAMED_NODES);
}
