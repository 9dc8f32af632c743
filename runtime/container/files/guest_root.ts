import type { EngineContext } from "../context.ts";
import type { ProcessSession } from "../../engine.ts";
import { AbortScope } from "../../lib/async.ts";
import { cannot } from "../../lib/errors.ts";
import { GUEST_SYNC_MS } from "../../vm/mod.ts";
import { GUEST_TOOLS } from "../../vm/specs.ts";
import { checkTar, type ContainerRoot, MAX_ERROR_BYTES } from "./container_root.ts";
import { PathError } from "../../trees/foreign_trees.ts";

const TAR = `${GUEST_TOOLS}/gnutar`;
/** Shell command that runs tar with the guest's libraries instead of the image's, and with the script's arguments. */
const RUN_TAR = `${GUEST_TOOLS}/ld-linux* --library-path ${GUEST_TOOLS} ${TAR} "$@"`;

/**
 * Exit codes with which the scripts report that a path is missing, a directory, a regular file or a special
 * file. Neither tar nor the shell uses these codes.
 */
const [MISSING, DIRECTORY, FILE, SPECIAL] = [10, 11, 12, 13];
const ENOENT = 2;

const CAPABILITIES = ["CAP_CHOWN", "CAP_DAC_OVERRIDE", "CAP_FOWNER", "CAP_FSETID"];

/** Process settings that give access to all files of a container. */
const AS_ROOT = {
  user: { uid: 0, gid: 0 },
  cwd: "/",
  env: [`PATH=${GUEST_TOOLS}`],
  capabilities: { bounding: CAPABILITIES, effective: CAPABILITIES, permitted: CAPABILITIES },
};

/**
 * Returns the root directory of a container in a virtual machine. Only the guest sees all of the container's
 * files, so the operations run as exec processes in the guest. The archives that they produce are not
 * trusted.
 */
export function guestRoot(id: string, { io, vms }: Pick<EngineContext, "io" | "vms">): ContainerRoot {
  const shell = (args: readonly string[], options: { stdin?: boolean; signal?: AbortSignal } = {}) =>
    io.exec(
      id,
      { ...options, args: [`${GUEST_TOOLS}/sh`, "-c", ...args], endsGroup: true },
      { relay: vms.execRelay(id, AS_ROOT) },
    );
  return {
    async stat(path) {
      const script =
        `[ -d "$0" ] && exit ${DIRECTORY}; [ -f "$0" ] && exit ${FILE}; [ -e "$0" ] && exit ${SPECIAL}`;
      await using session = await shell([`${script}; exit ${MISSING}`, path]);
      const code = await session.exitCode;
      if (code === MISSING) throw new PathError(path, ENOENT);
      if (![DIRECTORY, FILE, SPECIAL].includes(code)) {
        throw new Error(`the guest's shell exited with code ${code}`);
      }
      return { isDirectory: code === DIRECTORY, isFile: code === FILE };
    },
    async *pack(directory, { args, name, isExact, signal }) {
      const script =
        `cd -P "$0" && { [ -e "./$1" ] || [ -L "./$1" ]; } || exit ${MISSING}; shift; ${RUN_TAR}`;
      await using session = await shell([script, directory, name, ...args], { signal });
      yield* outputOf(session, directory, { isExact });
    },
    async unpack(directory, { args, archive, umask, signal }) {
      const script = `cd -P "$0" || exit ${MISSING}; umask ${umask}; ${RUN_TAR} && sync`;
      await using session = await shell([script, directory, ...args], { stdin: true, signal });
      const drain = async () => {
        for await (const _ of outputOf(session, directory));
      };
      await Promise.all([drain(), feed(session, archive)]);
    },
    async run(directory, { script, args, input, signal }) {
      await using session = await shell([`cd -P "$0" || exit ${MISSING}; ${script}`, directory, ...args], {
        stdin: true,
        signal,
      });
      // Ignore write errors. A script may exit without reading its input, and any other failure also makes
      // the script exit.
      feed(session, input).catch(() => {});
      const output = untilEnd(session, directory);
      for (;;) {
        const next = await output.next();
        if (next.done) return next.value;
      }
    },
    [Symbol.dispose]() {},
  };
}

/** Makes a guest write its caches to the node. */
export async function syncGuest(
  id: string,
  { io, vms }: Pick<EngineContext, "io" | "vms">,
  signal: AbortSignal,
): Promise<void> {
  using scope = new AbortScope([signal], { timeoutMs: GUEST_SYNC_MS });
  const command = { args: [`${GUEST_TOOLS}/sh`, "-c", "sync"], signal: scope.signal };
  await using session = await io.exec(id, command, { relay: vms.execRelay(id, AS_ROOT) });
  if (await session.exitCode.catch(() => undefined) === 0) return;
  throw cannot(`sync the files of "${id}"`, "unavailable", "its guest has not written its caches; try again");
}

/** Yields the standard output of a script that runs tar in a directory, and then throws if tar has failed. */
async function* outputOf(
  session: ProcessSession,
  directory: string,
  options?: { isExact?: boolean },
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  checkTar(TAR, yield* untilEnd(session, directory), options);
}

/** Yields the standard output of a script that works in a directory, and returns its exit code and error output. */
async function* untilEnd(
  session: ProcessSession,
  directory: string,
): AsyncGenerator<Uint8Array<ArrayBuffer>, { code: number; errors: string }> {
  let errors = "";
  for await (const { stream, data } of session.output) {
    if (stream === "stdout") yield data as Uint8Array<ArrayBuffer>;
    else errors = (errors + new TextDecoder().decode(data)).slice(0, MAX_ERROR_BYTES);
  }
  const code = await session.exitCode;
  if (code === MISSING) throw new PathError(directory, ENOENT);
  return { code, errors: errors.replace(/[^\n -~]/g, "") };
}

async function feed(session: ProcessSession, archive: AsyncIterable<Uint8Array>): Promise<void> {
  for await (const data of archive) await session.write(data);
  await session.closeStdin();
}
