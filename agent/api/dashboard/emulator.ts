// The terminal emulator. It is larger than the rest of the dashboard, so it has a bundle of its own, which is loaded on demand.

import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import css from "@xterm/xterm/css/xterm.css" with { type: "text" };

/** Fills an element with a terminal until the signal aborts. */
export function openEmulator(parent: HTMLElement, signal: AbortSignal): Terminal {
  // The Content-Security-Policy disables the style elements that xterm.js creates, so a constructed style sheet follows them.
  const sheet = new CSSStyleSheet();
  document.adoptedStyleSheets = [sheet];
  const styles = () => [...parent.querySelectorAll("style")];
  const copyStyles = () => sheet.replaceSync([css, ...styles().map((each) => each.textContent)].join("\n"));
  copyStyles();

  const terminal = new Terminal({ fontFamily: "ui-monospace, monospace", fontSize: 14 });
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  terminal.open(parent);
  // Lets the keyboard's focus leave the terminal.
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
