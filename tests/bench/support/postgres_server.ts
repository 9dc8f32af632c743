import { freePort } from "../../support/free_port.ts";
import { median } from "./stats.ts";

/** Duration of one run of pgbench, seconds. */
const SECONDS = 2;
const NOBODY = 65_534;

/** Address of a server, as seen by a client in the network namespace `netns`; the one of this process by default. */
export interface DatabaseAddress {
  hostname: string;
  port: number;
  netns?: string;
}

/**
 * Starts PostgreSQL on this machine with an empty database in `dir` and without passwords. It listens on all addresses of the
 * network namespace `netns`; by default on the loopback address of this process.
 */
export async function startPostgres(
  dir: string,
  netns?: string,
): Promise<AsyncDisposable & { port: number }> {
  const port = freePort(), data = `${dir}/data`;
  await Deno.chmod(dir, 0o711);
  await Deno.mkdir(data);
  await Deno.chown(data, NOBODY, NOBODY);
  const bin = (await run("pg_config", ["--bindir"])).trim();
  const asNobody = (program: string, ...args: string[]) =>
    run("nsenter", [
      ...entering(netns),
      ...["--setuid", `${NOBODY}`, "--setgid", `${NOBODY}`, "--", `${bin}/${program}`, "-D", data, ...args],
    ], { cwd: data });
  await asNobody("initdb", "-U", "postgres", "--auth=trust", "--no-sync");
  await Deno.writeTextFile(`${data}/pg_hba.conf`, "host all all all trust\n", { append: true });
  const options = `-p ${port} -h ${netns === undefined ? "127.0.0.1" : "0.0.0.0"} -k ${data}`;
  await asNobody("pg_ctl", "-w", "-l", `${data}/log`, "-o", options, "start");
  return {
    port,
    async [Symbol.asyncDispose]() {
      await asNobody("pg_ctl", "-m", "immediate", "stop");
    },
  };
}

/** Returns the median time of `SELECT 1`, milliseconds. Writes temporary files to `dir`. */
export async function selectMs({ hostname, port, netns }: DatabaseAddress, dir: string): Promise<number> {
  const script = `${dir}/select.sql`, log = `${dir}/log`;
  await Deno.writeTextFile(script, "SELECT 1;\n");
  const server = ["-h", hostname, "-p", String(port), "-U", "postgres"];
  const options = ["-n", "-f", script, "-T", String(SECONDS), "--log", `--log-prefix=${log}`, "postgres"];
  await run("nsenter", [...entering(netns), "--", "pgbench", ...server, ...options]);
  const times: number[] = [];
  for await (const { name } of Deno.readDir(dir)) {
    if (!name.startsWith("log.")) continue;
    const lines = (await Deno.readTextFile(`${dir}/${name}`)).trimEnd().split("\n");
    times.push(...lines.map((line) => Number(line.split(" ")[2]) / 1000));
    await Deno.remove(`${dir}/${name}`);
  }
  return median(times);
}

function entering(netns: string | undefined): string[] {
  return netns === undefined ? [] : [`--net=/run/netns/${netns}`];
}

async function run(program: string, args: string[], options: Deno.CommandOptions = {}): Promise<string> {
  const { success, stdout, stderr } = await new Deno.Command(program, { args, ...options }).output();
  const text = (bytes: Uint8Array) => new TextDecoder().decode(bytes);
  if (!success) throw new Error(`Cannot run ${program}: ${text(stderr)}`);
  return text(stdout);
}
