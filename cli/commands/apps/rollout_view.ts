import type { RolloutStep } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Io } from "../../io.ts";
import { printable } from "../../output/printable.ts";

/**
 * Shows the progress of a rollout on standard error. On a terminal, updates one line per service in place. Otherwise, prints a new
 * line for each step.
 */
export class RolloutView {
  readonly #io: Pick<Io, "err" | "stderrIsTerminal" | "windowSize">;
  /** Latest step of each replica, by service and replica index. Index 0 stands for the whole service. */
  readonly #services = new Map<string, Map<number, string>>();
  #linesDrawn = 0;

  constructor(io: Pick<Io, "err" | "stderrIsTerminal" | "windowSize">) {
    this.#io = io;
  }

  async step({ service, slot, text }: Pick<RolloutStep, "service" | "slot" | "text">): Promise<void> {
    if (!this.#io.stderrIsTerminal) {
      await this.#io.err(`${printable(service)}${slot === 0 ? "" : `.${slot}`}: ${printable(text)}\n`);
      return;
    }
    const slots = this.#services.get(service) ?? new Map<number, string>();
    // A step of the whole service replaces the steps of its replicas.
    if (slot === 0) slots.clear();
    else slots.delete(0);
    this.#services.set(service, slots.set(slot, printable(text)));
    await this.#draw();
  }

  async #draw(): Promise<void> {
    const { columns, rows } = this.#io.windowSize() ?? { columns: 80, rows: 24 };
    const width = Math.max(...Array.from(this.#services.keys(), (name) => name.length));
    const lines = Array.from(
      this.#services,
      ([service, slots]) =>
        `${printable(service).padEnd(width)}  ${summary([...slots.values()])}`.slice(0, columns - 1),
    );
    const up = this.#linesDrawn > 0 ? `\x1b[${this.#linesDrawn}A` : "";
    // Lines that have scrolled off the screen cannot be redrawn.
    const shown = lines.slice(-(rows - 1));
    this.#linesDrawn = shown.length;
    await this.#io.err(`${up}\x1b[J${shown.join("\n")}\n`);
  }
}

/** Summarizes the latest steps of a service's replicas, such as "2 healthy, 1 started". */
function summary(steps: readonly string[]): string {
  if (steps.length === 1) return steps[0];
  const counts = new Map<string, number>();
  for (const step of steps) counts.set(step, (counts.get(step) ?? 0) + 1);
  return Array.from(counts, ([step, count]) => `${count} ${step}`).join(", ");
}
