import type { CallOptions, Client } from "@connectrpc/connect";
import { howToSave } from "../../../agent/spec/directories.ts";
import { indexAsOf } from "../../../agent/storage/backups/catalog.ts";
import { tagOf } from "../../../runtime/lib/error_tags.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { someOf } from "../../../runtime/lib/wording/repeats.ts";
import { type AppMoment, AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { PreviewService } from "../../../proto/gen/hypercore/v1/preview_pb.ts";
import { connectApi } from "../../client/mod.ts";
import { printPreview } from "../../client/previews.ts";
import { BACKING_UP, RESTORING, showProgress } from "../../client/operations.ts";
import { CommandError, exitCode } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { requireConfirmation } from "../../output/confirmation.ts";
import { printDone } from "../../output/done.ts";
import { withElapsedTime } from "../../output/elapsed_time.ts";
import { formatAge, formatLines, formatTable, formatTime } from "../../output/mod.ts";
import { resolveApplication } from "../../current_project/mod.ts";

type Options = ClientOptions & { json?: true; offsite?: true; at?: number; from?: string };

/**
 * Runs `hypercore backup APP`. Also fails if the restore point was stored, but lacks a writable bind mount
 * that nobody has excluded.
 */
export async function backup(given: string | undefined, options: Options, io: Io): Promise<number> {
  const application = await resolveApplication(given, { options, io });
  await using _progress = showProgress(connectApi(options, io), { io, application, kinds: BACKING_UP });
  const { moment, folders, unprotectedPaths, warnings } = await call(
    (apps, call) => apps.backup({ application, acceptsUnprotectedPaths: true }, call),
    {
      action: `Cannot back up "${application}"`,
      label: `backing up ${application}`,
      options,
      io,
    },
  );
  const { at, volumes, nodes } = restorePointJson(moment!);
  await io.out(
    options.json
      ? `${JSON.stringify({ application, at, volumes, nodes, folders, unprotectedPaths })}\n`
      : formatLines([
        `${at}: ${volumes.join(", ")} ${nodes.length > 0 ? `on ${nodes.join(", ")}` : "offsite"}`,
      ]),
  );
  await io.err(
    formatLines(
      folders.filter((path) => !unprotectedPaths.includes(path)).map((path) =>
        `note: ${path} is ${
          path.startsWith("/") ? "a bind mount from a node" : "a network share"
        }, and is not backed up`
      ),
    ),
  );
  await io.err(formatLines(warnings.map((text) => `warning: ${text}`)));
  if (unprotectedPaths.length > 0) {
    await io.err(formatLines([
      `The restore point of "${application}" is stored, but it lacks the files in ${
        unprotectedPaths.join(", ")
      }.`,
      `As root in the project's directory, ${howToSave(unprotectedPaths[0])}.`,
    ]));
    return exitCode.failed;
  }
  await printDone(`Backed up "${application}".`, io, options);
  return exitCode.ok;
}

/** Runs `hypercore backup list APP`. Prints the application's restore points, oldest first. */
export async function backups(given: string | undefined, options: Options, io: Io): Promise<number> {
  const application = await resolveApplication(given, { options, io });
  const { moments, unreachable, offsite, coveredFolders } = await restorePoints(application, {
    action: `Cannot list the backups of "${application}"`,
    options,
    io,
  });
  const rows = moments.map(({ atMs, volumes, nodes, isLost }) => [
    formatTime(atMs),
    formatAge(Date.now() - Number(atMs)),
    offsite ? "offsite" : `${nodes.join(", ")}${isLost ? " (lost)" : ""}`,
    someOf(volumes.map((name) => coveredFolders[name] ?? name)),
  ]);
  await io.out(
    options.json
      ? `${JSON.stringify(moments.map(restorePointJson), null, 2)}\n`
      : formatTable(["TIME", "AGE", "STORED ON", "VOLUMES"], rows),
  );
  await io.err(formatLines(unreachable.map((reason) => `warning: restore points may be missing: ${reason}`)));
  return exitCode.ok;
}

/**
 * Advice to print if a path that a service mounts is missing after a restore. The service's own error
 * suggests creating the path. This text replaces that suggestion, because the service would then start
 * without the restored files.
 */
const RENAMED_PATH_ADVICE =
  'If a mounted path was added or renamed after this backup, do not create it. Run "hypercore up" to deploy the restored Compose file.';

/**
 * Runs `hypercore backup restore APP`. Also fails if the data was restored, but a path is unreadable or a service
 * does not become ready.
 */
export async function restore(
  given: string | undefined,
  options: Options & { yes?: true },
  io: Io,
): Promise<number> {
  const application = await resolveApplication(given, { options, io });
  const { folders, ...request } = await confirmRestore(application, options, io);
  const attempt = async (acceptsLowerMinimum?: true) => {
    await using _progress = showProgress(connectApi(options, io), { io, application, kinds: RESTORING });
    return await call(
      (apps, call) => apps.restore({ ...request, acceptsLowerMinimum }, call),
      {
        // `action` begins the error message only after a broken connection or Ctrl-C. Errors from the agent
        // already say what failed.
        action:
          `Cannot get the result of the restore of "${application}" (either all volumes are restored or none)`,
        label: `restoring ${application}`,
        options,
        io,
      },
    );
  };
  const { atMs, unchanged, problems, stoppedServices, advice, ...response } = await attempt(options.yes)
    .catch(async (error) => {
      if (tagOf(error) !== "lower-minimum" || !io.stdinIsTerminal) throw error;
      await io.err(formatLines([`${error.message}.`]));
      await requireConfirmation("Restore with one copy?", { action: `Cannot restore "${application}"`, io });
      return await attempt(true);
    });
  const at = formatTime(atMs);
  const volumes = response.volumes.map(({ name, node, keptAs, isRecreated }) => ({
    name,
    node,
    keptAs: keptAs || undefined,
    ...isRecreated && { isRecreated },
  }));
  const text = [
    ...volumes.map(({ name, node, keptAs, isRecreated }) =>
      `${name} on ${node} is restored${isRecreated ? "; it had been deleted" : ""}${
        keptAs === undefined ? "" : `; the replaced data is kept as ${keptAs}`
      }`
    ),
    ...unchanged.map((name) =>
      `${name} is not ${options.from ? "copied" : "in this backup"}, and stays as it is`
    ),
    `${application} ${options.from ? `has the data of ${options.from}` : "is restored"} as of ${at}${
      request.offsite ? ", from an offsite backup" : ""
    }; acknowledge with: ${commandLine`hypercore backup acknowledge ${application}`}`,
    ...folders.map((path) =>
      `run "cd ." in each shell that is in ${path}, to see the restored files; services keep their images and settings until the next "hypercore up"`
    ),
    ...advice,
  ];
  await io.out(
    options.json
      ? `${JSON.stringify({ application, at, volumes, unchanged, problems, stoppedServices, advice })}\n`
      : formatLines(text),
  );
  if (problems.length === 0) return exitCode.ok;
  await io.err(formatLines([
    `The volumes are restored, but ${problems.join("; ")}`,
    ...folders.length === 0 ? [] : [RENAMED_PATH_ADVICE],
  ]));
  return exitCode.failed;
}

/**
 * Prints what a restore will do, and asks the preview's questions. Returns the affected managed directories,
 * and the request. After a question, the request names exactly the restore point that the user was shown.
 */
async function confirmRestore(application: string, options: Options & { yes?: true }, io: Io) {
  const action = `Cannot restore "${application}"`;
  const { from } = options;
  const { moments, coveredFolders, offsite } = await restorePoints(from ?? application, {
    action,
    options,
    io,
  });
  const restorePoint = moments[indexAsOf(moments, options.at || Infinity)];
  const folders = from ? [] : restorePoint?.volumes.flatMap((name) => coveredFolders[name] ?? []) ?? [];
  const request = {
    application,
    from,
    atMs: BigInt(options.at ?? 0),
    offsite,
    acceptsUnknownImages: options.yes,
  };
  if (restorePoint === undefined && !from) return { ...request, folders };
  const api = connectApi(options, io);
  const preview = await api.client(PreviewService).restore(request, { timeoutMs: 0 }).catch(
    api.failure(action),
  );
  // An agent that ignores the field would restore the application's own backup.
  if (from && !preview.questions.some(({ field }) => field === "from")) {
    throw new CommandError(`${action}: --from needs a newer release of Hypercore; first upgrade the nodes`);
  }
  await printPreview(preview, io);
  if (preview.questions.length === 0) return { ...request, folders };
  for (const { text } of options.yes ? [] : preview.questions) {
    await requireConfirmation(text, { action, io });
  }
  const acceptsUnknownImages = options.yes ||
    preview.questions.some(({ field }) => field === "acceptsUnknownImages");
  return { ...request, atMs: preview.atMs, folders, acceptsUnknownImages };
}

/**
 * Lists the restore points on the nodes. Lists the offsite restore points instead if the user asks for them,
 * if the cluster is a single machine, or if no local one is old enough.
 */
function restorePoints(application: string, context: { action: string; options: Options; io: Io }) {
  const { options } = context;
  const fits = ({ atMs }: AppMoment) => atMs <= (options.at || Infinity);
  return call(async (apps, call) => {
    const list = async (offsite: boolean) => ({
      ...await apps.listBackups({ application, offsite }, call),
      offsite,
    });
    const first = await list(options.offsite ?? false);
    if (first.offsite || !first.hasOffsiteTarget || first.unreachable.length > 0) return first;
    if (first.moments.some(fits) && !first.isOnlyOffsite) return first;
    const second = await list(true);
    return second.moments.some(fits) || first.moments.length === 0 ? second : first;
  }, context);
}

/**
 * Runs `hypercore backup acknowledge APP`. Dismisses the notices about restored volumes, and prints the names of
 * these volumes.
 */
export async function acknowledge(given: string | undefined, options: Options, io: Io): Promise<void> {
  const application = await resolveApplication(given, { options, io });
  const { volumes } = await call((apps, call) => apps.acknowledge({ application }, call), {
    action: `Cannot acknowledge the restore of "${application}"`,
    options,
    io,
  });
  await io.out(options.json ? `${JSON.stringify({ application, volumes })}\n` : formatLines(volumes));
  await printDone(
    volumes.length > 0
      ? `Dismissed the notice about the restore of "${application}".`
      : `"${application}" has no restore to acknowledge.`,
    io,
    options,
  );
}

/**
 * Calls `AppService` without a timeout. `action` is the prefix of error messages. With `label`, a long call shows
 * its elapsed time.
 */
async function call<T>(
  work: (apps: Client<typeof AppService>, call: CallOptions) => Promise<T>,
  { action, label, options, io }: { action: string; label?: string; options: Options; io: Io },
): Promise<T> {
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  const result = work(api.client(AppService), interrupt.callOptions).catch(api.failure(action, interrupt));
  return await (label === undefined ? result : withElapsedTime(result, { label, io }));
}

function restorePointJson({ atMs, volumes, nodes, isLost }: AppMoment) {
  return { at: formatTime(atMs), volumes, nodes, ...isLost && { isLost } };
}
