/** Formats whole seconds exactly, as the options of commands take them: `90s`, `15m`, `36h`. */
export function intervalText(seconds: number): string {
  if (seconds % 3600 === 0) return `${seconds / 3600}h`;
  return seconds % 60 === 0 ? `${seconds / 60}m` : `${seconds}s`;
}
