import type { Figures } from "../scale/figures.ts";
import { Clients } from "./clients.ts";
import type { MigratedProject } from "./migrated_project.ts";
import type { Contents } from "./project_data.ts";
import { peaksDuring, Silence } from "./watches.ts";

/** Share of the data that is added while the first node is dead. */
const MISSED_SHARE = 0.05;

/**
 * Takes a project through its migration from Docker, a failover, a resync, a backup and a restore. Clients write to the database during
 * each step, and all data is verified after it. The methods must be called in their order.
 */
export class ProjectSteps {
  readonly figures: Figures = {};
  #contents!: Contents;
  /** Rows of the table `probes` whose commits were confirmed. */
  #probeIds: number[] = [];
  #probeIdsBeforeBackup: number[] = [];

  /** `units` is the amount of data; see `ProjectData`. */
  constructor(private readonly project: MigratedProject, private readonly units: number) {}

  async fill(): Promise<void> {
    const { data } = this.project;
    await data.create(this.units);
    this.#contents = await data.read();
    const { files, fileBytes, databaseBytes } = await data.size();
    this.#record("data", {
      files,
      "files, GiB": fileBytes / 2 ** 30,
      "database, GiB": databaseBytes / 2 ** 30,
    });
  }

  async migrate(): Promise<void> {
    await this.#command("migration", ["up", "--from-docker", "--copies", "2", "--min-copies", "1", "--yes"]);
    await this.project.finishMigration();
    await this.#verify();
  }

  /** The check afterwards reads the mirrors that the migration has made. */
  async failOver(): Promise<void> {
    const { project } = this;
    await project.untilInSync(2);
    await this.#measure("failover", async () => {
      await project.kill(project.agents[0]);
      await project.untilRunning({ isAtHome: false });
    });
    await this.#verify();
  }

  /** The check after the failback reads the copies that were resynced. */
  async resync(): Promise<void> {
    const { project } = this;
    await project.data.add(Math.ceil(this.units * MISSED_SHARE));
    this.#contents = await project.data.read();
    await this.#measure("resync", async () => {
      await project.revive();
      const silence = new Silence();
      await project.untilResynced(silence);
      return silence;
    });
    await this.#measure("failback", () => project.untilRunning({ isAtHome: true }));
    await this.#verify();
  }

  /** The check after the restore is the check of this backup. */
  async backUp(): Promise<void> {
    this.#probeIdsBeforeBackup = [...this.#probeIds];
    await this.#command("backup", ["backup", "site"]);
  }

  /** First adds data, which the restore must remove. */
  async restore(): Promise<void> {
    await this.project.data.add(1);
    await this.#command("restore", ["backup", "restore", "site", "--yes"]);
    this.#probeIds = this.#probeIdsBeforeBackup;
    await this.#verify();
  }

  #command(step: string, words: readonly string[]): Promise<void> {
    return this.#measure(step, async () => {
      const silence = new Silence();
      await this.project.inTerminal(words, silence);
      return silence;
    });
  }

  async #measure(step: string, work: () => Promise<Silence | void>): Promise<void> {
    const { project } = this;
    await using clients = new Clients(project.clientHost, project.address);
    const figures: Figures = {};
    const timed = async () => {
      const beganMs = performance.now();
      const silence = await work();
      figures["duration, s"] = (performance.now() - beganMs) / 1_000;
      if (silence) figures["longest time without progress, s"] = silence.seconds;
    };
    const wait = await clients.waitDuring(async () => {
      Object.assign(figures, await peaksDuring(timed, { cluster: project, command: project.commandMeter }));
    });
    this.#probeIds = this.#probeIds.concat(clients.confirmedIds);
    this.#record(step, { "longest wait of a commit, s": wait.whole, ...figures });
  }

  #record(step: string, figures: Figures): void {
    console.error(step, figures);
    for (const [title, value] of Object.entries(figures)) {
      if (value > 0) this.figures[`${step}: ${title}`] = value;
    }
  }

  async #verify(): Promise<void> {
    await this.project.data.verify(this.#contents, this.#probeIds);
    console.error(`the data is intact, with ${this.#probeIds.length} confirmed commits`);
  }
}
