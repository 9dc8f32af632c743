/**
 * Obtains the user's consent to what a project accesses outside its directory or application; see
 * docs/explanations/applications.md. review.ts finds the new accesses, and writers.ts checks whether a workload
 * could have written the files that request them. Only {@linkcode grantConsent} asks the user and stores the
 * answer.
 */

import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { actionError, UsageError } from "../../../exit.ts";
import { isConfirmed } from "../../../input.ts";
import type { Io } from "../../../io.ts";
import type { ConsentOptions } from "../../../options/mod.ts";
import { printable } from "../../../output/mod.ts";
import { type Paragraph, textOf } from "../deployment/question.ts";
import { type Consent, grantName } from "./review.ts";
import { statePath } from "../../../current_project/stored_consent.ts";

/** The confirmation prompt of a command. A command asks at most once. */
interface Question {
  /** Everything that the prompt shows, including the accesses that need consent. */
  paragraphs: readonly Paragraph[];
  options: ConsentOptions;
  action: string;
  io: Io;
}

/**
 * Gets the user's consent, from the flags or at the terminal, and stores it. Returns whether the user was
 * prompted. Throws {@linkcode CommandError} if the user declines, and {@linkcode UsageError} if a prompt is
 * needed but there is no terminal.
 */
export async function grantConsent(consents: readonly Consent[], question: Question): Promise<boolean> {
  const { paragraphs, options, action, io } = question;
  const doubted = consents.filter(({ doubt }) => doubt !== undefined).flatMap(({ reaches, doubt }) =>
    reaches.filter(({ isNew }) => isNew).map((reach) => ({ name: grantName(reach), doubt }))
  );
  const isUnnamed = (name: string) => !options.grant?.includes(name);
  const unnamed = doubted.filter(({ name }) => isUnnamed(name));
  const open = options.yes
    ? []
    : paragraphs.filter(({ needsConsent, grants }) => needsConsent && (grants?.some(isUnnamed) ?? true));
  const mustAsk = unnamed.length > 0 || open.length > 0;
  if (mustAsk) {
    const doubt = unnamed.at(0)?.doubt;
    await io.err(textOf(paragraphs));
    if (!io.stdinIsTerminal) {
      const needsYes = open.some(({ grants }) => grants === undefined);
      const names = [...unnamed.map(({ name }) => name), ...open.flatMap(({ grants = [] }) => grants)];
      const flags = flagsFor(names.filter(isUnnamed), { needsYes });
      const reason = doubt === undefined
        ? withoutTerminal(open, needsYes ? "--yes" : `${flags} or --yes`)
        : `${doubt}, so --yes does not grant new access. Review the items marked with !, then confirm in a terminal, or add: ${flags}`;
      throw new UsageError(printable(reason, Infinity), { subject: action });
    }
    if (doubt !== undefined) await io.err(`warning: ${printable(doubt, Infinity)}\n`);
    const lasts = paragraphs.some(({ needsConsent, isOnce }) => needsConsent && !isOnce);
    const text = `Allow the items marked with !${lasts ? ", now and for later deployments" : ""}?`;
    if (!await isConfirmed(text, io)) throw actionError(action, "nothing was changed");
  }
  for (const consent of consents) await store(consent, io);
  return mustAsk;
}

function withoutTerminal(paragraphs: readonly Paragraph[], flags: string): string {
  const alternatives = new Set(
    paragraphs.map(({ alternative }) => alternative ? `, and ${alternative}` : ""),
  );
  return `it needs your consent to the items marked with !, and there is no terminal to ask; ${flags} allows them` +
    [...alternatives].join("");
}

function flagsFor(names: readonly string[], { needsYes }: { needsYes: boolean }): string {
  const words = [...new Set(names)].flatMap((name) => ["--grant", name]);
  return commandLine`${needsYes ? ["--yes", ...words] : words}`;
}

/**
 * Saves what the user has allowed the project to do, so that later commands need not ask again. If saving
 * fails, prints a note.
 */
async function store({ project, granted }: Consent, io: Io): Promise<void> {
  if (granted === undefined) return;
  const path = await statePath(project, { kind: "consent", io });
  // Without HOME, the user's consent cannot be stored, which normally prints a note. Skip the note if the
  // consent is only for mounts: the cluster remembers those after a successful deployment, so the user is not
  // asked again.
  if (path === undefined && granted.allowed.length === 0) return;
  try {
    if (path === undefined) throw new Error("HOME is not set");
    const content = { folder: project.folder, application: project.application.name, ...granted };
    await io.writePrivateFile(path, `${JSON.stringify(content, null, 2)}\n`);
  } catch (error) {
    await io.err(`note: the next deploy may ask for consent: ${printable((error as Error).message)}\n`);
  }
}
