import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { FindingSchema } from "../../proto/gen/hypercore/v1/loss_pb.ts";
import { checkText } from "./findings.ts";

type Init = MessageInitShape<typeof FindingSchema>;

/** Returns the lines of the output, without empty ones. */
function linesOf(findings: Init[], { isWhole = false } = {}): string[] {
  const all = findings.map((each) => create(FindingSchema, { status: "critical", ...each } as Init));
  return checkText({ findings: all }, { isWhole }).split("\n").filter((line) => line !== "");
}

const away = (subject: string) => ({
  status: "warning",
  topic: "unreachable",
  subject,
  text: "it is unreachable",
  remedy: `run "node lost ${subject}"`,
});
const short = (subject: string, cause = "") => ({ topic: "copies", subject, text: "it has 1 copy", cause });

Deno.test("a cause has the worst status of its effects, and hides no other cause", () => {
  const findings = [...Array.from("abcd", (name) => short(name, "unreachable n1")), short("e"), away("n1")];
  assert.deepEqual(linesOf(findings), [
    "CRITICAL: Volume e has 1 copy (and 1 more problem below).",
    "Critical: Volume e has 1 copy.",
    "Critical: Node n1 is unreachable.",
    "  Each of the volumes a, b, c and 1 more has 1 copy.",
    '  Fix: Run "node lost n1".',
  ]);
  const whole = linesOf(findings, { isWhole: true });
  assert.equal(whole.filter((line) => /^(Critical|Warning): /.test(line)).length, 6);
});

Deno.test("many dead nodes are one line, and an effect without its cause stands alone", () => {
  const findings = [
    short("a", "unreachable n3"),
    short("b", "unreachable n9"),
    ...["n1", "n2", "n3"].map(away),
  ];
  assert.deepEqual(linesOf(findings).slice(1), [
    "Critical: Volume b has 1 copy.",
    "Critical: Each of the nodes n1, n2, n3 is unreachable.",
    "  Volume a has 1 copy.",
    '  Fix: Run "node lost NAME".',
  ]);
});
