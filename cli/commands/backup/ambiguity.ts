import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { Code, ConnectError } from "@connectrpc/connect";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { apiError, connectApi } from "../../client/mod.ts";
import { UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { applySettings, type SettingNames } from "../../options/settings.ts";

/** For each subcommand of `backup`: its purpose, and the arguments that make it unambiguous. */
const MEANINGS: Readonly<Record<string, readonly [purpose: string, rest: string]>> = {
  create: ["back up another application", "APP"],
  list: ["list an application's backups", "APP"],
  restore: ["restore an application", "APP"],
  acknowledge: ["dismiss the notice of a restore", "APP"],
  offsite: ["manage offsite backups", "COMMAND"],
  recover: ["recover a lost cluster", "TARGET"],
};

/**
 * Throws {@linkcode UsageError} if `backup WORD` could mean either `subcommand` or a
 * backup of the application WORD. Call this before the subcommand's arguments are parsed. It queries the
 * agent only if no argument follows WORD.
 */
export async function rejectAmbiguousName(
  subcommand: CommandUnknownOpts,
  { io, settingNames }: { io: Io; settingNames: SettingNames },
): Promise<void> {
  const backup = subcommand.parent!;
  const [word, ...rest] = backup.args;
  // Choose the command whose flags are used to parse the remaining arguments. The subcommand `offsite` only
  // groups other commands and has no flags, so use those of `backup` for it.
  const command = subcommand.commands.length === 0 ? subcommand : backup;
  const { operands, unknown } = command.parseOptions(rest);
  if (operands.length > 0 || unknown.length > 0) return;
  await applySettings(command, { io, settingNames });
  const api = connectApi(command.opts() as unknown as ClientOptions, io);
  try {
    // Test whether an application has this name by listing its backups. Listing the applications would miss
    // one that was taken down.
    await api.client(AppService).listBackups({ application: word });
  } catch (error) {
    // Treat "permission denied" as "no such application". A token that may not see the application cannot
    // back it up either, so the argument must be meant as a subcommand rather than as an application's name.
    const isAbsent = [Code.NotFound, Code.PermissionDenied].includes(ConnectError.from(error).code);
    // The command line is ambiguous only if an application has the same name as the subcommand. If the agent
    // does not respond, assume that none has, and run the subcommand. Fail instead for `restore`, because it
    // replaces data.
    if (isAbsent || word !== "restore") return;
    throw apiError("Cannot restore", api, error);
  }
  const [purpose, words] = MEANINGS[subcommand.name()];
  throw new UsageError(
    `"${commandLine`backup ${word}`}" is ambiguous, because an application is named "${word}". Nothing was changed.\n` +
      `To back up that application, run: ${commandLine`hypercore backup create ${word}`}\n` +
      `To ${purpose}, run: ${commandLine`hypercore backup ${word} ${words}`}`,
  );
}
