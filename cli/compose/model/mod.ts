/**
 * Builds one model from Compose files: finds them (project_files.ts), parses them (yaml_file.ts),
 * interpolates variables (variables.ts), resolves `extends` and `include`, and merges them (merge.ts).
 * Each value keeps its position, for error messages.
 */

import { dirname, relative, resolve } from "node:path";
import { UsageError } from "../../exit.ts";
import { printable } from "../../output/mod.ts";
import { NO_VARIABLE_FILE } from "./default_files.ts";
import { canonicalFile, completed, mergeFiles, mergeServices } from "./merge.ts";
import { interpolate, type Variables } from "./variables.ts";
import { MAX_EXPANDED_LENGTH, MAX_EXTENSIONS, MAX_FILES } from "../limits.ts";
import { statOf } from "../local_files.ts";
import type { Notes } from "../notes.ts";
import {
  entriesOf,
  entryOf,
  invalid,
  isNull,
  itemsOf,
  type Mapping,
  requiredEntry,
  type Source,
  textOf,
  textsOf,
  type Value,
} from "../value.ts";
import { readVariables } from "./project_files.ts";
import type { AccessCollector } from "../external_access.ts";
import { parseYaml } from "./yaml_file.ts";

/** Compose files to merge, with their base directory and variables. */
interface FileSet {
  files: readonly string[];
  /** Absolute path of the directory against which relative paths in the Compose files are resolved. */
  folder: string;
  /** The project directory, if it is not `folder`. */
  projectFolder?: string;
  variables: Variables;
  /**
   * The entry of another Compose file, such as an `include`, that refers to this file set. Errors report that
   * entry's position. Absent for files that the user selected.
   */
  value?: Value;
}

/** Reads Compose files with their included and extended files, and merges them. */
export class ModelReader {
  #files = 0;
  #expandedLength = 0;
  /** Stack of the included files that are currently being read, to detect cycles. */
  readonly #including: string[] = [];
  /** Cache of the parsed files that `extends` references. The keys are the variables used for interpolation and the file's path. */
  readonly #extendedFiles = new Map<FileSet["variables"], Map<string, Mapping>>();

  constructor(private readonly options: { cwd: string; notes: Notes; reaches: AccessCollector }) {}

  /** Reads files and merges them into one model. */
  read(set: FileSet): Mapping {
    let model: Mapping | undefined;
    for (const file of set.files) {
      for (const document of this.#documents(file, set)) {
        const complete = this.#withExtensions(this.#withIncludes(document, set), set);
        model = model === undefined ? complete : mergeFiles(model, complete);
      }
    }
    return completed(model!);
  }

  /**
   * Parses the YAML documents of a file, and normalizes their services. `value` is the reference to this file in another Compose
   * file. If the file cannot be read, the error reports the position of the reference.
   */
  #documents(file: string, set: Omit<FileSet, "files">): Mapping[] {
    const { folder, projectFolder = folder, variables, value: reference } = set;
    const text = this.#readText(file, reference);
    const source: Source = { file, folder, projectFolder, variables };
    const documents = parseYaml(text, source, (value) => {
      const missing = new Set<string>();
      const result = interpolate(textOf(value), (name) => variables.get(name, value.path), {
        onMissing: (name) => missing.add(name),
      });
      this.#expandedLength += result.length;
      if (this.#expandedLength > MAX_EXPANDED_LENGTH) {
        throw new Error(`the variables make the files longer than ${MAX_EXPANDED_LENGTH} characters`);
      }
      for (const name of missing) {
        this.options.notes.action(value, {
          text: `the variable ${name} is not set, and defaults to an empty string`,
          subject: name,
          sentence: (names) => `the variables ${names} are not set, and default to empty strings`,
        });
      }
      return result;
    });
    return documents.map(canonicalFile);
  }

  #readText(file: string, reference: Value | undefined): string {
    try {
      if (++this.#files > MAX_FILES) {
        throw new UsageError(`Cannot read "${printable(file)}": there are more than ${MAX_FILES} files`);
      }
      const path = resolve(this.options.cwd, file);
      if (reference !== undefined) this.options.reaches.file(path, reference.path);
      return this.options.reaches.readText(path, file);
    } catch (error) {
      throw reference === undefined ? error : invalid(reference, (error as Error).message, { cause: error });
    }
  }

  /** Resolves `extends`: merges each service with the service that it extends. */
  #withExtensions(document: Mapping, set: Omit<FileSet, "files">): Mapping {
    const services = entryOf(document, "services");
    if (services === undefined) return document;
    const entries = [...entriesOf(services)].map(([name, service]) =>
      [name, this.#extended(service, { services, set, trail: [] })] as const
    );
    return withEntry(document, "services", { ...services, kind: "mapping", entries: new Map(entries) });
  }

  #extended(
    service: Value,
    { services, set, trail }: { services: Value; set: Omit<FileSet, "files">; trail: readonly string[] },
  ): Value {
    const extension = isNull(service) ? undefined : entryOf(service, "extends");
    if (extension === undefined) return service;
    const name = textOf(requiredEntry(extension, "service"));
    const file = entryOf(extension, "file");
    let others = services;
    let otherSet = set;
    if (file !== undefined) {
      const path = resolve(set.folder, textOf(file));
      otherSet = { projectFolder: set.folder, ...set, folder: dirname(path) };
      const document = this.#extendedFile(file, { path, set: otherSet });
      others = entryOf(document, "services") ?? document;
    }
    const base = entriesOf(others).get(name);
    if (base === undefined) {
      throw invalid(extension, `there is no service "${printable(name)}" in ${others.source.file}`);
    }
    const step = `${others.source.file} ${name}`;
    if (trail.length === MAX_EXTENSIONS) {
      throw invalid(extension, `more than ${MAX_EXTENSIONS} services extend each other in a row`);
    }
    if (trail.includes(step)) {
      throw invalid(extension, `the services extend each other: ${[...trail, step].join(" → ")}`);
    }
    const complete = this.#extended(base, { services: others, set: otherSet, trail: [...trail, step] });
    return mergeServices(complete, without(service, "extends"));
  }

  /** Returns the content of a file that `extends` refers to. Parses each file only once. */
  #extendedFile(value: Value, { path, set }: { path: string; set: Omit<FileSet, "files"> }): Mapping {
    const files = this.#extendedFiles.get(set.variables) ?? new Map<string, Mapping>();
    this.#extendedFiles.set(set.variables, files);
    const document = files.get(path) ??
      this.#documents(relative(this.options.cwd, path), { ...set, value })[0];
    files.set(path, document);
    return document;
  }

  /**
   * Adds the definitions from the files in `include`. As in Compose, the document overrides the included files, and an
   * earlier included file overrides a later one.
   */
  #withIncludes(document: Mapping, set: Omit<FileSet, "files">): Mapping {
    const included = itemsOf(entryOf(document, "include"))
      .map((include) => without(this.#included(include, set), "name", "version", "include"));
    const all = [document, ...included];
    const merged = all.reduceRight((base, override) => mergeFiles(base, override));
    const services = entryOf(merged, "services");
    if (services === undefined) return merged;
    // List the services in the order of the files, and not in the order of the merge.
    const entries = new Map(
      [...all, merged].flatMap((each) => [...entriesOf(entryOf(each, "services"))])
        .filter(([name]) => entriesOf(services).has(name)),
    );
    return withEntry(merged, "services", { ...services, kind: "mapping", entries });
  }

  #included(include: Value, { folder, variables }: Omit<FileSet, "files">): Mapping {
    const isLong = include.kind === "mapping";
    const paths = isLong ? textsOf(entryOf(include, "path") ?? include) : [textOf(include)];
    const files = paths.map((path) => resolve(folder, path));
    if (files.length === 0) throw invalid(include, "path is missing");
    if (this.#including.includes(files[0])) throw invalid(include, "the files include each other");
    const given = isLong ? entryOf(include, "project_directory") : undefined;
    const own = given === undefined ? dirname(files[0]) : resolve(folder, textOf(given));
    const envFiles = isLong ? entryOf(include, "env_file") : undefined;
    if (envFiles === undefined) this.options.reaches.source(resolve(own, ".env")); // Record the included project's `.env` as an input of the deployment even if it is missing, because creating it would change the deployment.
    const envPaths = envFiles !== undefined
      ? textsOf(envFiles).filter((path) => path !== NO_VARIABLE_FILE).map((path) => resolve(folder, path))
      : [resolve(own, ".env")].filter((path) => statOf(path)?.isFile);
    for (const path of envPaths) this.options.reaches.file(path, include.path);
    const shown = (path: string) => relative(this.options.cwd, path);
    this.#including.push(files[0]);
    try {
      return this.read({
        files: files.map(shown),
        folder: own,
        value: include,
        variables: readVariables(
          envPaths.map((path) => ({ path, shown: shown(path) })),
          variables,
          this.options.reaches,
        ),
      });
    } finally {
      this.#including.pop();
    }
  }
}

function withEntry(mapping: Mapping, key: string, value: Value): Mapping {
  return { ...mapping, entries: new Map([...mapping.entries, [key, value]]) };
}

function without(value: Value, ...keys: string[]): Mapping {
  const entries = [...entriesOf(value)].filter(([key]) => !keys.includes(key));
  return { ...value, kind: "mapping", entries: new Map(entries) };
}
