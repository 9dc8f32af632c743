/** Something that a message tells its reader to do. */
export interface Advice {
  /** The whole command line that follows it. */
  args: string[];
  /** Whether its clause says that data is deleted or left behind, so that whoever follows it has agreed. */
  admitsLoss: boolean;
  /** The command that must come first, if there is one. */
  after?: string;
}

const COMMAND = /(?<=["` ]hypercore )[a-z][^"`>]*/g;
/** A flag, with its value if that is a number, a path or an assignment. */
const FLAG = /(?<= )--[a-z-]+( (\d+|[./][^\s,]*|\S+=\w+))?/g;
const LOSS = /delet|replaces|without (it|th)|outdated/;

/** Returns the commands that the output of a command names, and that command with each flag that the output names. */
export function adviceIn(output: string, command: readonly string[]): Advice[] {
  return output.split(/\n|;|\. |, or(?= )|, and(?= --)/).flatMap((clause) => {
    const commands = (clause.match(COMMAND) ?? []).map((text) => text.trim().split(" "));
    const flags = (clause.replace(COMMAND, "").match(FLAG) ?? []).map((text) => text.split(" "));
    const base = /deploy (it )?with /.test(clause) && command[0] !== "up" ? ["up", "--yes"] : command;
    const repeats = flags.flatMap(([flag, ...value]) => {
      if (clause.includes(`without ${flag}`)) return [command.filter((each) => each !== flag)];
      return command.includes(flag) ? [] : [base.toSpliced(1, 0, flag, ...value)];
    });
    const after = /^After "(\w+)"/.exec(clause)?.[1];
    // `cp` needs real containers; see tests/e2e/applications/project_steps.ts.
    const possible = [...commands, ...repeats].filter(([name]) => name !== "cp");
    return possible.map((args) => ({ args, after, admitsLoss: LOSS.test(clause) }));
  });
}
