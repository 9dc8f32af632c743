import assert from "node:assert/strict";
import type { TestHost } from "../../support/host.ts";
import { PROGRAMS } from "../../support/postgres.ts";
import { until } from "../../support/until.ts";
import { writeRandomFiles } from "../support/random_files.ts";

/** Time after which a step with all the data counts as hanging, milliseconds. */
export const STEP_MS = 3_600_000;
/** One unit of data is about 51 MiB: uploaded files, rows of random text, and a quarter of a scale factor of pgbench. */
const UNIT = { files: 1_000, fileBytes: 26_844, rows: 20_000, rowCharacters: 1_000 };

const FILE_DIGEST =
  "find . -type f -print0 | xargs -0 --max-procs=6 --max-args=1000 md5sum | sort --key=2 | md5sum";
const ROW_DIGEST = "select count(*), sum(hashtextextended(id || body, 0)) from documents";
/** Each transaction of pgbench adds the same amount to these four sums. */
const IS_BALANCED = `select count(distinct total) = 1 from (
  select sum(abalance) from pgbench_accounts union all select sum(tbalance) from pgbench_tellers union all
  select sum(bbalance) from pgbench_branches union all select coalesce(sum(delta), 0) from pgbench_history) as sums(total)`;

/** Where the project's data can be reached at present. */
export interface DataAccess {
  /** Address of a node that publishes PostgreSQL's port. */
  address: string;
  /** Path of the uploaded files on this machine. */
  uploads: string;
}

/** What the project must contain. */
export interface Contents {
  fileDigest: string;
  rowDigest: string;
}

/** Writes and checks the rows and the uploaded files of a project. PostgreSQL's clients run on `host`. */
export class ProjectData {
  #batches = 0;

  constructor(private readonly host: TestHost, private readonly access: () => Promise<DataAccess>) {}

  /** Creates the tables, and writes the first data. */
  async create(units: number): Promise<void> {
    await until("the database accepts connections", () => this.#sql("select 1").catch(() => ""));
    await this.#sql(`create extension amcheck; create table probes (id serial);
      create table documents (id serial primary key, body text)`);
    await this.#sh(`pgbench --initialize --init-steps=dtGvp --scale ${Math.ceil(units / 4)}`);
    await this.add(units);
  }

  /** Adds rows and files that cannot be deduplicated, and makes them durable. */
  async add(units: number): Promise<void> {
    const { uploads } = await this.access();
    const randomBytes = units * UNIT.rows * UNIT.rowCharacters * 3 / 4;
    const files = { count: units * UNIT.files, fileBytes: UNIT.fileBytes };
    await Promise.all([
      writeRandomFiles(`${uploads}/batch-${this.#batches++}`, files),
      this.#sh(`head --bytes=${randomBytes} /dev/urandom | base64 --wrap=${UNIT.rowCharacters} |
        psql -c 'copy documents (body) from stdin' -c checkpoint`),
    ]);
  }

  /** Reads all files, and all rows that the clients do not change. */
  async read(): Promise<Contents> {
    const { uploads } = await this.access();
    const [fileDigest, rowDigest] = await Promise.all([
      this.#sh(`cd '${uploads}'; ${FILE_DIGEST}`),
      this.#sql(ROW_DIGEST),
    ]);
    return { fileDigest, rowDigest };
  }

  /** Throws unless the project has these contents and these rows of `probes`, and PostgreSQL finds its tables and indexes intact. */
  async verify(contents: Contents, probeIds: readonly number[]): Promise<void> {
    const [found] = await Promise.all([this.read(), this.#sh("pg_amcheck postgres")]);
    assert.deepEqual(found, contents);
    assert.equal(await this.#sql(IS_BALANCED), "t");
    const foundIds = new Set((await this.#sql("select id from probes")).split("\n").map(Number));
    assert.deepEqual(probeIds.filter((id) => !foundIds.has(id)), [], "confirmed commits are lost");
  }

  /** Returns the number of files, and the sizes of the files and of the database. */
  async size(): Promise<{ files: number; fileBytes: number; databaseBytes: number }> {
    const { uploads } = await this.access();
    const files = Number(await this.#sh(`find '${uploads}/' -type f | wc --lines`));
    const databaseBytes = Number(await this.#sql("select pg_database_size('postgres')"));
    return { files, fileBytes: files * UNIT.fileBytes, databaseBytes };
  }

  #sql(query: string): Promise<string> {
    return this.#sh('psql -qAt -c "$1"', query);
  }

  async #sh(script: string, ...args: string[]): Promise<string> {
    const { address } = await this.access();
    const { code, stdout, stderr } = await this.host.runCommand({
      program: "bash",
      args: ["-o", "pipefail", "-ec", script, "bash", ...args],
      env: { PATH: `${PROGRAMS}:/usr/bin:/bin`, PGHOST: address, PGUSER: "postgres" },
      timeoutMs: STEP_MS,
    });
    if (code !== 0) throw new Error(`Cannot run "${script}": ${stderr}${stdout}`);
    return stdout.trim();
  }
}
