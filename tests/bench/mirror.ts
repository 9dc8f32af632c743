import { randomBytes } from "node:crypto";
import { setTimeout as delay } from "node:timers/promises";
import { allDone } from "../../runtime/lib/async.ts";
import { writeAll } from "../../runtime/lib/streams.ts";
import { RATE_MEMORY_MS } from "../../runtime/mirror/path/write_rate.ts";
import { MixedBuilds } from "../faults/mixed_builds.ts";
import { COMMITS } from "../support/commits.ts";
import type { TestImage } from "../support/images.ts";
import { postgresImage } from "../support/postgres.ts";
import { machineFacts } from "./support/agent.ts";
import { MeasuredStorage, type PlaceKind } from "./support/mirror_place.ts";
import { MeasuredProject } from "./support/mirror_project.ts";
import { median } from "./support/stats.ts";

const ROUNDS = Number(Deno.env.get("HYPERCORE_ROUNDS") ?? 3);
const [WRITE_MIB, LARGE_MIB, READ_MIB, IMPORT_MIB, PROJECT_MIB] = [64, 512, 256, 200, 256];
const [PAGES, PAGE_BYTES] = [128, 8_192];
/** Pause between the commits during an import, milliseconds. */
const PAUSE_MS = 50;
/** Duration of a run of pgbench. It spans two pauses of a volume's flusher. */
const PGBENCH_SECONDS = 5;

/** What a measurement needs of the place where a database has its files. */
type Place = Pick<MeasuredStorage, "files">;

const COLUMNS: Record<PlaceKind, string> = {
  directory: "directory",
  standby: "synchronous standby",
  "two-trip-before": "two-trip path before",
  "two-trip": "two-trip path",
  "two-trip-shared": "two-trip path, shared",
  "two-trip-spare": "two-trip path, with the spare",
  "one-trip-before": "one-trip path before",
  "one-trip": "one-trip path",
  "one-trip-shared": "one-trip path, shared",
  "one-trip-spare": "one-trip path, with the spare",
};

/** The pairs of places whose rates are compared, if both are measured. */
const RATIOS = [
  ["two-trip", "two-trip-before"],
  ["two-trip-shared", "two-trip-before"],
  ["one-trip", "one-trip-before"],
  ["one-trip-shared", "one-trip-before"],
  ["one-trip", "standby"],
  ["two-trip-spare", "two-trip"],
  ["one-trip-spare", "one-trip"],
] as const;

const RATES = {
  pg1: { title: "`pgbench -N`, 1 client, per s", measure: transactions(1) },
  pg8: { title: "`pgbench -N`, 8 clients, per s", measure: transactions(8) },
  pgfiles: {
    title: "`pgbench -N`, 1 client, while files are closed, per s",
    measure: transactions(1, {
      beside: "while kill -0 $! 2>/dev/null; do echo >upload; usleep 500000; done",
    }),
  },
  scattered: { title: "scattered pages, per s", measure: scatteredPages },
  write: { title: "sequential writes, MiB/s", measure: sequentialWrites(WRITE_MIB) },
  large: { title: `a sequential write of ${LARGE_MIB} MiB, MiB/s`, measure: sequentialWrites(LARGE_MIB) },
  read: { title: "sequential reads from the disk, MiB/s", measure: sequentialReads },
};

/** What the row `project` compares with a database on a named volume: `bound` is in `./db`, and `web` in `./uploads`. */
const PROJECT_RATES = [
  { ...RATES.pg1, services: ["named", "bound"] },
  {
    title: `a sequential write of ${PROJECT_MIB} MiB, MiB/s`,
    measure: sequentialWrites(PROJECT_MIB),
    services: ["named", "bound", "web"],
  },
] as const;

/** Scripts that send about {@linkcode IMPORT_MIB} to a mirror. PostgreSQL writes its rows twice. */
const IMPORTS = {
  import: {
    title: `a file of ${IMPORT_MIB} MiB`,
    script: `dd if=/dev/urandom of=import bs=1M count=${IMPORT_MIB} conv=fsync`,
  },
  pgimport: {
    title: `a table of ${IMPORT_MIB / 2} MiB`,
    script: `psql -c "create table import as select repeat('x', 990) from generate_series(1, ${
      IMPORT_MIB << 9
    })" -c checkpoint`,
  },
};

/**
 * Measures PostgreSQL and files through real agents, in turns: in a directory, with a synchronous standby, and on mirrored volumes.
 * If $HYPERCORE_BEFORE is the directory of an earlier build's bundle, that build takes turns too, on each selected path.
 * $HYPERCORE_ROWS, $HYPERCORE_COLUMNS and $HYPERCORE_DELAYS select a part, as lists with commas. The row `project` has a cluster
 * and a table of its own. Returns Markdown.
 */
export async function mirrorBench(): Promise<string> {
  const rows = selected("HYPERCORE_ROWS", [...Object.keys(RATES), ...Object.keys(IMPORTS), "project"]);
  const before = Deno.env.get("HYPERCORE_BEFORE");
  const kinds = selected(
    "HYPERCORE_COLUMNS",
    (Object.keys(COLUMNS) as PlaceKind[]).filter((kind) => !kind.endsWith("-before")),
  )
    .flatMap((kind): PlaceKind[] =>
      before && (kind === "two-trip" || kind === "one-trip") ? [`${kind}-before`, kind] : [kind]
    );
  const delays = selected("HYPERCORE_DELAYS", [20, 5, 1, 0]);
  await using builds = await MixedBuilds.create({ from: "HEAD", isEarlier: [false] });
  await using stack = new AsyncDisposableStack();
  const image = await postgresImage(["pg_basebackup"]), places: MeasuredStorage[] = [];
  const projects = [];
  for (const path of rows.includes("project") ? kinds : []) {
    if (path !== "two-trip" && path !== "one-trip") continue;
    projects.push(...await projectLines(path, { bundle: builds.bundleOf(0), image, delays }));
  }
  for (const kind of rows.some((row) => row !== "project") ? kinds : []) {
    const bundle = kind.endsWith("-before") ? before! : builds.bundleOf(0);
    places.push(stack.use(await MeasuredStorage.start(kind, { bundle, image })));
  }
  const rates = await rateTable(places, { rows, delays }), facts = machineFacts();
  const imports = await importTable(places.filter(({ kind }) => kind !== "directory"), rows);
  const project = table([
    "in a mirrored project",
    "path",
    "round trip, ms",
    "named volume",
    "`./db`",
    "÷ named",
    "`./uploads`",
    "÷ named",
  ], projects);
  return [`${facts}; medians of ${ROUNDS} in turns, and of their ratios`, rates, imports, project].filter(
    Boolean,
  )
    .join("\n\n");
}

/** Measures a database's directory and a journaled directory of a project, in turns with a named volume. */
async function projectLines(
  path: "two-trip" | "one-trip",
  { delays, ...options }: { bundle: string; image: TestImage; delays: number[] },
): Promise<string[]> {
  await using project = await MeasuredProject.start(path, options);
  const lines = [];
  for (const ms of delays) {
    await project.delay(ms);
    for (const { title, measure, services } of PROJECT_RATES) {
      const backEnds = project.backEnds();
      const results = services.map((): number[] => []);
      for (let round = 0; round < ROUNDS; round++) {
        for (const [index, service] of services.entries()) {
          results[index].push(await measure({ files: await project.filesOf(service) }));
        }
      }
      const [named, ...others] = results;
      const cells = others.flatMap((own) => [
        median(own).toFixed(0),
        median(own.map((rate, round) => rate / named[round])).toFixed(2),
      ]);
      const note = project.backEnds() === backEnds ? "" : " (mirror dropped)";
      lines.push(reported([title + note, path, String(ms), median(named).toFixed(0), ...cells]));
    }
  }
  return lines;
}

async function rateTable(
  places: MeasuredStorage[],
  { rows, delays }: { rows: string[]; delays: number[] },
): Promise<string> {
  const ratios = RATIOS.filter((pair) => pair.every((kind) => places.some((place) => place.kind === kind)));
  const lines = new Map(rows.map((row): [string, string[]] => [row, []]));
  for (const ms of delays) {
    for (const place of places) await place.delay(ms);
    for (const [row, { title, measure }] of Object.entries(RATES)) {
      if (!rows.includes(row) || (row === "read" && ms > 0)) continue;
      const results = await inTurns(
        places.filter((place) => hasRow(place, row) && (place.kind !== "directory" || ms === 0)),
        measure,
      );
      const ratioCells = ratios.map((pair) => {
        const [own, other] = pair.map((kind) => results.get(kind));
        return own && other ? median(own.map((rate, round) => rate / other[round])).toFixed(2) : "";
      });
      const cells = places.map(({ kind }) => results.has(kind) ? median(results.get(kind)!).toFixed(0) : "");
      lines.get(row)!.unshift(reported([title, String(ms), ...cells, ...ratioCells]));
    }
  }
  const heads = [
    ...places.map(({ kind }) => COLUMNS[kind]),
    ...ratios.map((pair) => pair.join(" ÷ ")),
  ];
  return table(["", "round trip, ms", ...heads], [...lines.values()].flat());
}

/** Returns the rate of each round. Leaves out a place whose mirror was dropped, which would raise it. */
async function inTurns(
  places: MeasuredStorage[],
  measure: (place: MeasuredStorage) => Promise<number>,
): Promise<Map<PlaceKind, number[]>> {
  const results = new Map(places.map(({ kind }): [PlaceKind, number[]] => [kind, []]));
  for (const place of places) await place.untilInSync();
  const backEnds = places.map((place) => place.backEnds());
  for (let round = 0; round < ROUNDS; round++) {
    for (const place of places) results.get(place.kind)!.push(await measure(place));
  }
  for (const [index, place] of places.entries()) {
    if (place.backEnds() === backEnds[index]) continue;
    console.error(`A result of "${place.kind}" is left out, because its mirror was dropped.`);
    results.delete(place.kind);
  }
  return results;
}

async function importTable(places: MeasuredStorage[], rows: string[]): Promise<string> {
  const lines = [];
  for (const [row, { title, script }] of Object.entries(IMPORTS)) {
    if (!rows.includes(row)) continue;
    const results: Record<string, string>[] = [];
    for (const place of places) results.push(hasRow(place, row) ? await commitsDuring(place, script) : {});
    for (const name of new Set(results.flatMap(Object.keys))) {
      lines.push(reported([title, name, ...results.map((result) => result[name] ?? "")]));
    }
  }
  return table(["import at 100 Mbit/s", "seconds", ...places.map(({ kind }) => COLUMNS[kind])], lines);
}

/** Returns the seconds that an import takes, and those of the longest commit of each kind meanwhile. */
async function commitsDuring(place: MeasuredStorage, script: string): Promise<Record<string, string>> {
  await place.delay(0);
  await place.untilInSync();
  using files = new DisposableStack();
  const writers = [];
  for (const [name, commit] of place.isMirrored ? Object.entries(COMMITS) : []) {
    const file = files.use(await place.files.open(`log${writers.length}`));
    await commit(file);
    writers.push({ name, commit: () => commit(file) });
  }
  await place.files.sh("psql -c checkpoint; touch /tmp/importing");
  await place.limit("100mbit");
  // The checkpoint may have lengthened the one-trip path's queue, which it could not on a link that was slow all along.
  await delay(RATE_MEMORY_MS);
  const backEnds = place.backEnds();
  let isOver = false;
  const longest = async (commit: () => Promise<void>) => {
    let longest = 0;
    for (; !isOver; await delay(PAUSE_MS)) longest = Math.max(longest, await secondsOf(commit));
    return longest;
  };
  const [whole, ...commits] = await allDone([
    secondsOf(() => place.files.sh(`trap 'rm /tmp/importing' EXIT; ${script}`)).finally(() => isOver = true),
    longestInsert(place),
    ...writers.map(({ commit }) => longest(commit)),
  ]);
  const names = ["commit of PostgreSQL", ...writers.map(({ name }) => name)];
  return Object.fromEntries([
    ["the import", `${whole.toFixed(1)}${place.backEnds() === backEnds ? "" : " (mirror dropped)"}`],
    ...names.map((name, index) => [`longest ${name}`, commits[index].toFixed(1)]),
  ]);
}

/** Commits rows until the import ends, and returns the longest time, seconds. */
async function longestInsert(place: MeasuredStorage): Promise<number> {
  const output = await place.files.sh(`while [ -e /tmp/importing ]; do
    echo 'insert into pgbench_history default values;'; usleep ${1_000 * PAUSE_MS}
  done | psql -v ON_ERROR_STOP=1 -c '\\timing' -f -`);
  return Math.max(...output.matchAll(/^Time: ([\d.]+)/gm).map(([, ms]) => Number(ms))) / 1_000;
}

/** `beside` is a script that runs meanwhile, and has the pid of pgbench in `$!`. */
function transactions(
  clients: number,
  { beside = ":" } = {},
): (place: Place) => Promise<number> {
  return async ({ files }) => {
    // What is left to flush must not fall into the turn of another place.
    const output = await files.sh(`pgbench -n -N -c ${clients} -T ${PGBENCH_SECONDS} &
      ${beside}; wait $!; ${files.isMirrored ? "busybox sync -f ." : ""}`);
    return Number(/^tps = (\S+)/m.exec(output)?.[1]);
  };
}

/** Overwrites every fourth page of a file and syncs it, as a checkpoint does. */
async function scatteredPages({ files }: Place): Promise<number> {
  using file = await files.open("table");
  const page = randomBytes(PAGE_BYTES);
  // In small writes, so that the page cache has small folios, as with a database.
  while (file.statSync().size < 4 * PAGES * PAGE_BYTES) file.writeSync(page);
  await file.sync();
  let [pages, seconds] = [0, 0];
  for (; seconds < 0.5; pages += PAGES) {
    seconds += await secondsOf(() => {
      for (let index = 0; index < PAGES; index++) {
        file.seekSync(4 * index * PAGE_BYTES, Deno.SeekMode.Start);
        file.writeSync(page);
      }
      return file.syncData();
    });
  }
  return pages / seconds;
}

function sequentialWrites(mib: number): (place: Place) => Promise<number> {
  return async ({ files }) => {
    using file = await files.open("written");
    await file.truncate();
    await file.sync();
    const seconds = await secondsOf(() => fill(file, mib));
    // The data in the journal must still be written to its place, but not in the turn of another place.
    if (files.isMirrored) await files.sh("busybox sync -f .");
    return mib / seconds;
  };
}

async function sequentialReads(place: MeasuredStorage): Promise<number> {
  using file = await place.files.open("read");
  if (file.statSync().size === 0) await fill(file, READ_MIB);
  await place.uncache("read");
  file.seekSync(0, Deno.SeekMode.Start);
  const buffer = new Uint8Array(1 << 20);
  return READ_MIB / await secondsOf(() => {
    while (file.readSync(buffer) !== null);
  });
}

async function fill(file: Deno.FsFile, mib: number): Promise<void> {
  const block = randomBytes(1 << 20);
  for (let done = 0; done < mib; done++) await writeAll(file, block);
  await file.sync();
}

async function secondsOf(work: () => unknown): Promise<number> {
  const startMs = performance.now();
  await work();
  return (performance.now() - startMs) / 1_000;
}

/** A standby gets only what PostgreSQL writes. */
function hasRow({ kind }: MeasuredStorage, row: string): boolean {
  return kind !== "standby" || row.startsWith("pg");
}

/** Returns those of `all` that a variable lists; all without it. */
function selected<T>(variable: string, all: readonly T[]): T[] {
  const known = all.map(String), wanted = Deno.env.get(variable)?.split(",") ?? known;
  const unknown = wanted.find((name) => !known.includes(name));
  if (unknown === undefined) return all.filter((each) => wanted.includes(String(each)));
  throw new Error(`Cannot measure "${unknown}": ${variable} takes ${known.join(", ")}`);
}

/** Returns a row of a table, and shows it as progress. */
function reported(cells: string[]): string {
  const line = `| ${cells.join(" | ")} |`;
  console.error(line);
  return line;
}

function table(heads: string[], lines: string[]): string {
  return lines.length === 0
    ? ""
    : [`| ${heads.join(" | ")} |`, `|${"---|".repeat(heads.length)}`, ...lines].join("\n");
}
