import { useEffect, useState } from "preact/hooks";

/** Time for which a notice is visible, milliseconds. */
const SHOWN_MS = 8_000;
/** Time to read one character of a long notice, milliseconds. */
const CHARACTER_MS = 100;

let show: (text: string) => void = () => {};

/** Shows a short message about the result of an action. */
export function notify(text: string): void {
  show(text);
}

/** Area that shows the messages of {@linkcode notify}. */
export function Notices() {
  const [text, setText] = useState("");
  useEffect(() => {
    show = setText;
    return () => void (show = () => {});
  }, []);
  useEffect(() => {
    const timer = setTimeout(() => setText(""), Math.max(SHOWN_MS, text.length * CHARACTER_MS));
    return () => clearTimeout(timer);
  }, [text]);
  return <div class="notices" role="status">{text !== "" && <p>{text}</p>}</div>;
}
