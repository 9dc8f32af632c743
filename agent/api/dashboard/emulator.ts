// The terminal emulator. It is larger than the rest of the dashboard, so it is bundled separately and loaded
// on demand.

import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import css from "@xterm/xterm/css/xterm.css" with { type: "text" };

/** Opens a terminal inside `parent`, and disposes of the terminal when `signal` aborts. */
export function openEmulator(parent: HTMLElement, signal: AbortSignal): Terminal {
  // The Content-Security-Policy disables the style elements that xterm.js creates, so their rules are copied
  // into a constructed style sheet.
  const sheet = new CSSStyleSheet();
  document.adoptedStyleSheets = [sheet];
  const styles = () => [...parent.querySelectorAll("style")];
  const copyStyles = () => sheet.replaceSync([css, ...styles().map((each) => each.textContent)].join("\n"));
  copyStyles();

  const terminal = new Terminal({ fontFamily: "ui-monospace, monospace", fontSize: 14 });
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  terminal.open(parent);
  // Leaves Shift+Tab to the browser, so that the keyboard focus can leave the terminal.
  terminal.attachCustomKeyEventHandler(({ key, shiftKey }) => !(key === "Tab" && shiftKey));
  copyStyles();
  const restyled = new MutationObserver(copyStyles);
  const resized = new ResizeObserver(() => fit.fit());
  for (const style of styles()) restyled.observe(style, { childList: true });
  resized.observe(parent);
  fit.fit();
  signal.addEventListener("abort", () => {
    restyled.disconnect();
    resized.disconnect();
    terminal.dispose();
  });
  return terminal;
}
