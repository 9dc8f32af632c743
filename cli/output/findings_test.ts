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
  status: "warning" as const,
  topic: "unreachable" as const,
  subject,
  text: "it is unreachable",
  remedy: `run "node lost ${subject}"`,
});
const short = (subject: string, cause = "") => ({
  topic: "copies" as const,
  subject,
  text: "it has 1 copy",
  cause,
});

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

Deno.test("the first line does not give a warning the status of a forecast", () => {
  const warning = {
    status: "warning" as const,
    topic: "application" as const,
    subject: "plain",
    text: "it runs a toy image",
  };
  const forecast = {
    topic: "application" as const,
    subject: "shop",
    text: "it would lose data",
    isForecast: true,
  };
  assert.deepEqual(linesOf([warning, forecast]), [
    "CRITICAL: The cluster is not prepared for the loss of a node. Warning: Application plain runs a toy image.",
    "Warning: Application plain runs a toy image.",
    "Forecast (critical): Application shop would lose data.",
  ]);
  assert.equal(
    linesOf([warning, { ...forecast, status: "warning" }])[0],
    "WARNING: Application plain runs a toy image.",
  );
  assert.equal(
    linesOf([warning, forecast, short("a")])[0],
    "CRITICAL: Volume a has 1 copy (and 1 more problem below).",
  );
});

Deno.test("the first line has a finding's claim, or its whole text if the agent sends none", () => {
  const full = { topic: "disk" as const, subject: "n1", text: "it is full: 2 % is free" };
  assert.equal(linesOf([{ ...full, claim: "it is full" }])[0], "CRITICAL: Node n1 is full.");
  assert.equal(linesOf([full])[0], "CRITICAL: Node n1 is full: 2 % is free.");
});
