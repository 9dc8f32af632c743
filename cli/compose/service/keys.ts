import { resolve } from "node:path";
import { MAX_GRACE_MS } from "../../../agent/spec/limits.ts";
import { parseLabels } from "../../../agent/spec/mod.ts";
import { UsageError } from "../../exit.ts";
import { parseDuration } from "../../parse/duration.ts";
import { printable } from "../../output/mod.ts";
import { parseEnvEntry, parseImageRef, parseRestart } from "../../parse/values.ts";
import { type Lookup, parseRawVariableFile, parseVariableFile } from "../model/variables.ts";
import { MAX_FILE_BYTES } from "../limits.ts";
import { readText, statOf } from "../local_files.ts";
import type { Reaches } from "../reaches.ts";
import type { KeyReaders, ServiceDraft } from "./service_draft.ts";
import { shellWords } from "./shell_words.ts";
import {
  booleanOf,
  entriesOf,
  entryOf,
  invalid,
  isNull,
  itemsOf,
  parsedBy,
  textOf,
  type Value,
} from "../value.ts";

/** Readers for the Compose keys that configure a service's image and main process. */
export const PROCESS_KEYS: KeyReaders = {
  image(value, { template }) {
    template.imageRef = parsedBy(value, parseImageRef);
  },
  command(value, { template }) {
    template.args = wordsOf(value);
  },
  entrypoint(value, { template }) {
    const words = wordsOf(value);
    template.entrypoint = words.length === 0 ? [""] : words;
  },
  environment: readEnvironment,
  env_file(value, draft) {
    if (entryOf(draft.section, "environment") === undefined) readEnvironment(value, draft);
  },
  user(value, { template }) {
    template.user = textOf(value);
  },
  working_dir(value, { template }) {
    template.workingDir = textOf(value);
  },
  hostname(value, { template }) {
    template.hostname = textOf(value);
  },
  init(value, { template }) {
    template.init = booleanOf(value);
  },
  tty(value, { template }) {
    template.tty = booleanOf(value);
  },
  stdin_open(value, { template }) {
    template.stdin = booleanOf(value);
  },
  stop_signal(value, { template }) {
    template.stopSignal = textOf(value);
  },
  stop_grace_period(value, { project, template }) {
    const ms = parsedBy(value, (text) => parseDuration(text, { minMs: 0, maxMs: 366 * 86_400_000 }));
    template.stopGraceMs = Math.min(ms, MAX_GRACE_MS);
    if (ms > MAX_GRACE_MS) {
      project.notes.add(value, `a service gets at most ${MAX_GRACE_MS / 60_000} minutes to end`);
    }
  },
  restart(value, { section, template }) {
    const policy = parsedBy(value, parseRestart);
    // As in Docker Compose, deploy.restart_policy takes precedence.
    if (entryOf(entryOf(section, "deploy"), "restart_policy") === undefined) template.restart = policy;
  },
  platform(value, { template }) {
    const [, architecture] = /^linux\/(amd64|arm64)(\/v8)?$/.exec(textOf(value)) ?? [];
    if (architecture === undefined) {
      throw invalid(value, `"${printable(textOf(value))}" is neither linux/amd64 nor linux/arm64`);
    }
    template.constraints.push(`node.arch=${architecture}`);
  },
  pull_policy(value, { project }) {
    const text = textOf(value);
    if (
      !/^(always|never|build|if_not_present|missing|refresh|daily|weekly|every_([0-9]+[wdhms])+)$/.test(text)
    ) {
      throw invalid(
        value,
        `"${printable(text)}" is none of always, never, missing, build, daily, weekly and every_TIME`,
      );
    }
    if (text === "never") project.notes.add(value, "an image that no node has is pulled nevertheless");
  },
  labels: readLabels,
};

/** Returns the words of a command. A string is split as a shell does; a list is used unchanged. */
function wordsOf(value: Value): string[] {
  return value.kind === "list" ? value.items.map(textOf) : parsedBy(value, shellWords);
}

/** Reads `env_file` and `environment`. Variables in `environment` take precedence. */
function readEnvironment(_: Value, { section, project, template }: ServiceDraft): void {
  const variables = new Map<string, string>();
  const own = entriesOf(entryOf(section, "environment"));
  for (const item of itemsOf(entryOf(section, "env_file"))) {
    const lookup: Lookup = (name) => {
      const value = own.get(name);
      return project.variables.get(name, item.path) ??
        (value === undefined || isNull(value) ? undefined : textOf(value));
    };
    const read = readFile(item, { lookup, before: variables, reaches: project.reaches });
    for (const [name, text] of read) variables.set(name, text);
  }
  for (const [name, value] of own) {
    const text = isNull(value) ? project.variables.get(name, value.path) : textOf(value);
    if (text !== undefined) variables.set(name, text);
    else variables.delete(name);
    try {
      parseEnvEntry(`${name}=${text ?? ""}`);
    } catch (error) {
      throw invalid(value, (error as Error).message, { cause: error });
    }
  }
  template.env = [...variables].map(([name, text]) => `${name}=${text}`);
}

function readFile(
  item: Value,
  { lookup, before, reaches }: { lookup: Lookup; before: ReadonlyMap<string, string>; reaches: Reaches },
): ReadonlyMap<string, string> {
  const isLong = item.kind === "mapping";
  const path = isLong ? entryOf(item, "path") : item;
  if (path === undefined) throw invalid(item, "path is missing");
  const required = isLong ? entryOf(item, "required") : undefined;
  const format = isLong ? entryOf(item, "format") : undefined;
  if (format !== undefined && textOf(format) !== "raw") throw invalid(format, "the only other format is raw");
  const file = resolve(item.source.folder, textOf(path));
  if (required !== undefined && !booleanOf(required) && statOf(file) === undefined) return new Map();
  let text: string;
  try {
    text = readText(reaches.file(file, item.path), { shown: textOf(path), maxBytes: MAX_FILE_BYTES });
  } catch (error) {
    throw invalid(path, (error as Error).message, { cause: error });
  }
  try {
    return format === undefined
      ? parseVariableFile(text, lookup, before)
      : parseRawVariableFile(text, lookup);
  } catch (error) {
    throw new UsageError(`${printable(textOf(path))}:${(error as Error).message}`, { cause: error });
  }
}

/** Reads `labels`. Omits invalid labels, with a note for the user. */
function readLabels(value: Value, { project, template }: ServiceDraft): void {
  for (const [name, entry] of entriesOf(value)) {
    const label = { [name]: isNull(entry) ? "" : textOf(entry) };
    try {
      parseLabels({ ...template.labels, ...label });
    } catch (error) {
      project.notes.add(entry, `the label is left out: ${(error as Error).message}`);
      continue;
    }
    Object.assign(template.labels, label);
  }
  const proxy = [...entriesOf(value).keys()].find((name) => /^(traefik\.|caddy|VIRTUAL_HOST)/.test(name));
  if (proxy !== undefined) {
    project.notes.add(
      value,
      "labels of a reverse proxy have no effect; x-hypercore: {domains: […]} gives a service its domains",
    );
  }
}
