import { RE2JS } from "re2js";
import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import { dockerId } from "../../spec/docker/docker_id.ts";
import type { Container } from "./containers.ts";
import type { ContainerEvent } from "./events.ts";

/** Maximum length of the parameter `filters`, in characters. */
const MAX_FILTERS_LENGTH = 8192;
/** Maximum number of values for one filter in a request to the emulated Docker API. */
const MAX_VALUES = 32;
/** Maximum length of a pattern of the filter `name`, in characters. */
const MAX_PATTERN_LENGTH = 256;

/** The supported filters. Each turns a filter's value into a test. */
type Filters<T> = Record<string, (value: string) => (item: T) => boolean>;

/** Returns the filters of `GET /containers/json`. `all` has the containers by id. */
export function containerFilters(all: ReadonlyMap<string, Container>): Filters<Container> {
  const createdMs = (container?: Container) => container?.workload?.createdAtMs ?? 0n;
  return {
    ...CONTAINER_FILTERS,
    // rsyslog's `imdocker` finds new containers by asking for those since the newest one that it knows. If
    // that container was removed, all containers match, because an error would hide new containers for good.
    // See tools/upstream-bugs/rsyslog-imdocker-misses-containers.sh.
    since: (value) => {
      const known = all.values().find(({ id, name }) => name === value || id.startsWith(value));
      return (container) => createdMs(container) > createdMs(known);
    },
  };
}

const CONTAINER_FILTERS: Filters<Container> = {
  id: (value) => ({ id }) => id.startsWith(value),
  name: (value) => {
    const matches = namePattern(value);
    return ({ name }) => matches(name) || matches(`/${name}`);
  },
  label: (value) => (container) => hasLabel(container, value),
  status: (value) => ({ state }) => state === value,
  health: (value) => ({ health }) => (health || "none") === value,
  ancestor: (value) => (container) => hasImage(container, value),
  network: (value) => ({ networks }) =>
    Object.values(networks).some((name) => name === value || dockerId(name) === value),
};

export const EVENT_FILTERS: Filters<ContainerEvent> = {
  type: (value) => () => value === "container",
  scope: (value) => () => value === "local",
  event: (value) => ({ action }) => action === value || action.startsWith(`${value}:`),
  container: (value) => ({ container: { id, name } }) => name === value || id.startsWith(value),
  image: (value) => ({ container }) => hasImage(container, value),
  label: (value) => ({ container }) => hasLabel(container, value),
};

export const NETWORK_FILTERS: Filters<string> = {
  id: (value) => (name) => dockerId(name).startsWith(value),
  name: namePattern,
};

/**
 * Parses Docker's query parameter `filters`, which is JSON such as `{"label":{"a=b":true}}` or
 * `{"label":["a=b"]}`. An item must match every filter, and for each filter one of the values. For `label`,
 * it must match all values. Throws `invalid`, also for an unsupported filter.
 */
export function parseFilters<T>(text: string | undefined, supported: Filters<T>): (item: T) => boolean {
  const tests = Object.entries(parseObject(text || "{}")).map(([key, given]) => {
    if (!Object.hasOwn(supported, key)) {
      throw invalid(`"${key}" is not supported; use ${Object.keys(supported).join(", ")}`);
    }
    const texts = Array.isArray(given) ? given : Object.keys(given ?? {});
    if (texts.length > MAX_VALUES) throw invalid(`"${key}" has more than ${MAX_VALUES} values`);
    const values = texts.map(String).map(supported[key]);
    return key === "label" || values.length === 0
      ? (item: T) => values.every((test) => test(item))
      : (item: T) => values.some((test) => test(item));
  });
  return (item) => tests.every((test) => test(item));
}

function parseObject(text: string): object {
  if (text.length > MAX_FILTERS_LENGTH) throw invalid(`they exceed ${MAX_FILTERS_LENGTH} characters`);
  try {
    return Object(JSON.parse(text));
  } catch {
    throw invalid("they are not JSON");
  }
}

/**
 * Compiles the regular expression of a `name` filter into a matcher that takes linear time. Counted
 * repetitions such as `a{1000}` are not allowed, because they would make the matcher too large.
 */
function namePattern(pattern: string): (name: string) => boolean {
  if (pattern.length > MAX_PATTERN_LENGTH || pattern.includes("{")) {
    throw invalid(`a name pattern has at most ${MAX_PATTERN_LENGTH} characters, and no "{"`);
  }
  try {
    const compiled = RE2JS.compile(pattern);
    return (name) => compiled.matcher(name).find();
  } catch {
    throw invalid(`"${pattern}" is not a regular expression`);
  }
}

function hasLabel({ labels }: Container, filter: string): boolean {
  const [key, ...value] = filter.split("=");
  return Object.hasOwn(labels, key) && (value.length === 0 || labels[key] === value.join("="));
}

function hasImage({ request: { imageRef } }: Container, image: string): boolean {
  return [imageRef, imageRef.replace(/:[^/]*$/, "")].some((each) => `/${each}`.endsWith(`/${image}`));
}

function invalid(reason: string): RuntimeError {
  return cannot("apply the filters", "invalid", reason);
}
