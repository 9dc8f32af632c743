import assert from "node:assert/strict";
import { parseEnv } from "node:util";
import { startSshd } from "../../support/sshd.ts";
import { until } from "../../support/until.ts";
import { invocation } from "./deno_args.ts";
import type { LiveAgent, Outcome } from "./live_agent.ts";

/** Gives a program its own home, /etc, /usr/local and /var/lib, and the mark of a running systemd. `$0` is the machine's directory. */
const OWN_FILES = `set -e
mount -t tmpfs tmpfs $0/layers
for dir in /etc /usr/local /var/lib /run; do
  layer=$0/layers$dir; mkdir -p $layer/upper $layer/work
  mount -t overlay overlay -o lowerdir=$dir,upperdir=$layer/upper,workdir=$layer/work $dir
done
mount --bind $0/default /etc/default
sed -i "s|^root:.*|root:x:0:0::$0/home:/bin/sh|" /etc/passwd
mkdir -p /run/systemd/system
mkdir -p /var/lib/hypercore; mount -t tmpfs tmpfs /var/lib/hypercore
exec "$@"`;

/** The host of an agent as a machine with sshd. What logins install there stays in a mount namespace. */
export interface SshMachine {
  /** Directory with `home`, `default` (its /etc/default), `sshd.log`, and `arguments`, which has those of each `ssh` and `hypercore`. */
  dir: string;
  /** A script that stands for the executable. */
  executable: string;
  /** Environment of a client whose `ssh` logs in there. */
  env: Record<string, string>;
}

/** Starts sshd on an agent's host; it ends with that. Its `systemctl` does nothing, and fails to start a service while `broken` exists. */
export async function sshMachine(agent: LiveAgent): Promise<SshMachine> {
  const dir = `${agent.dir}/machine`;
  for (const name of ["bin", "home", "default", "layers"]) {
    await Deno.mkdir(`${dir}/${name}`, { recursive: true });
  }
  const script = (name: string, text: string) =>
    Deno.writeTextFile(`${dir}/bin/${name}`, `#!/bin/sh\necho "$*" >>${dir}/arguments\n${text}\n`, {
      mode: 0o755,
    });
  const cache = ["HOME", "DENO_DIR"].filter((name) => Deno.env.has(name)).map((name) =>
    `${name}='${Deno.env.get(name)}'`
  );
  const deno = invocation([]).flat().map((word) => `'${word}'`);
  await script("hypercore", `${cache.join(" ")} HYPERCORE_EXECUTABLE=$0 exec ${deno.join(" ")} "$@"`);
  await script(
    "systemctl",
    `[ "$1" != enable ] || [ ! -e ${dir}/broken ] || ! printf 'Created symlink a\\nJob failed\\n' >&2`,
  );
  await script(
    "ssh",
    `exec /usr/bin/ssh -F none -i ${dir}/key -o UserKnownHostsFile=${dir}/known -o StrictHostKeyChecking=accept-new -o BatchMode=yes "$@"`,
  );
  const PATH = `${dir}/bin:/usr/sbin:/usr/bin:/sbin:/bin`;
  await startSshd(dir, {
    // Like a login shell that prints something.
    settings: [
      `SetEnv PATH=${PATH} HYPERCORE_DATA_DIR=${agent.dataDir}`,
      'ForceCommand printf Welcome; eval "$SSH_ORIGINAL_COMMAND"',
    ],
    serve: (program, args) =>
      agent.host.spawn("unshare", ["--mount", "sh", "-c", OWN_FILES, dir, program, ...args], {
        stdin: "null",
      }),
  });
  return { dir, executable: `${dir}/bin/hypercore`, env: { PATH, XDG_CONFIG_HOME: `${dir}/config` } };
}

/** Starts an agent as systemd would, once `installing` has written the settings of its machine. Throws unless that command succeeds. */
export async function startWhenInstalled(
  agent: LiveAgent,
  { dir }: SshMachine,
  installing: Promise<Outcome>,
): Promise<void> {
  let hasEnded = false;
  const outcome = installing.finally(() => hasEnded = true);
  const isStarted = () => /^enable --now /m.test(Deno.readTextFileSync(`${dir}/arguments`));
  await Deno.writeTextFile(`${dir}/arguments`, "", { append: true });
  await until("the service is started", () => hasEnded || isStarted());
  if (!isStarted()) assert.fail(JSON.stringify(await outcome));
  const settings = parseEnv(await Deno.readTextFile(`${dir}/default/hypercore`));
  agent.wrapper = ["env", ...Object.entries(settings).map((setting) => setting.join("="))];
  await agent.run();
  const { code, err } = await outcome;
  assert.deepEqual([code, err], [0, ""]);
}
