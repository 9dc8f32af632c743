const UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];

/** Formats a size with up to three significant digits, such as "1.25 GiB". */
export function formatBytes(bytes: number | bigint): string {
  let value = Number(bytes);
  let unit = 0;
  while (value >= 1000 && unit < UNITS.length - 1) {
    value /= 1024;
    unit++;
  }
  return `${Number(value.toPrecision(3))} ${UNITS[unit]}`;
}

/** Formats a number of MiB like {@linkcode formatBytes}. */
export function formatMib(mib: number): string {
  return formatBytes(mib * 2 ** 20);
}

/** Formats a number with up to three decimals, or none from 100, such as "0.042" or "12,345". */
export function formatAmount(amount: number): string {
  return amount.toLocaleString("en-GB", { maximumFractionDigits: amount < 100 ? 3 : 0 });
}

/** Formats a duration in a single unit, such as "5 min". */
export function formatDuration(ms: number): string {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 48 * 3600) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86400)} d`;
}

/** Formats CPU usage as in `hypercore stats`: 100 % is one CPU. */
export function formatCpus(cpus: number): string {
  const percent = cpus * 100;
  return `${percent >= 10 || percent === 0 ? Math.round(percent) : percent.toFixed(1)} %`;
}

export function formatRate(perSecond: number): string {
  return `${perSecond >= 10 || perSecond === 0 ? Math.round(perSecond) : perSecond.toFixed(1)}/s`;
}

/** Formats a latency, such as "4.2 ms" or "1.3 s". */
export function formatMs(ms: number): string {
  if (ms >= 1000) return `${(ms / 1000).toFixed(1)} s`;
  return `${ms >= 10 || ms === 0 ? Math.round(ms) : Number(ms.toPrecision(2))} ms`;
}

const CLOCK = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" });
const DAY = new Intl.DateTimeFormat("en-GB", { weekday: "short", day: "numeric", month: "short" });

/** Formats the time of day in the browser's time zone, such as "14:05:09". */
export function formatClock(ms: number): string {
  return CLOCK.format(ms);
}

/**
 * Formats the date of a timestamp as "Today", "Yesterday" or, for example, "Mon 28 Dec". The year is added if
 * it is not the current year.
 */
export function formatDay(ms: number, nowMs: number): string {
  const date = new Date(ms);
  const now = new Date(nowMs);
  const yesterday = new Date(now.getFullYear(), now.getMonth(), now.getDate() - 1);
  if (date.toDateString() === now.toDateString()) return "Today";
  if (date.toDateString() === yesterday.toDateString()) return "Yesterday";
  return DAY.format(ms) + (date.getFullYear() === now.getFullYear() ? "" : ` ${date.getFullYear()}`);
}

/** Formats a timestamp, such as "14:05:09". The date is added unless it is today. */
export function formatTime(ms: number, nowMs: number): string {
  const day = formatDay(ms, nowMs);
  return day === "Today" ? formatClock(ms) : `${day} ${formatClock(ms)}`;
}

/** Maximum number of names that are listed in a sentence. The rest appear as "N more". */
const MAX_NAMES = 3;
const LIST = new Intl.ListFormat("en-GB");

/** Formats a list of names, abbreviated if it is long, such as "n1 and n2" or "a, b, c and 7 more". */
export function formatNames(names: readonly string[]): string {
  const more = names.length - MAX_NAMES;
  return LIST.format(more > 1 ? [...names.slice(0, MAX_NAMES), `${more} more`] : names);
}

/**
 * Maximum length of a node name in the cluster map. Longer names would overlap or be cut off at the edge of
 * the map.
 */
const MAP_NAME_LENGTH = 14;

/** Shortens the name of a node for the map: omits the domain, then characters in the middle. */
export function formatMapName(name: string): string {
  if (name.length <= MAP_NAME_LENGTH) return name;
  const host = name.split(".", 1)[0];
  if (host.length <= MAP_NAME_LENGTH) return host;
  return `${host.slice(0, MAP_NAME_LENGTH / 2 - 1)}…${host.slice(-MAP_NAME_LENGTH / 2)}`;
}
