/** Something that a message tells its reader to do. */
export interface Advice {
  /** The whole command line that follows it. */
  args: string[];
  /** Whether its clause says that data is deleted or left behind, so that whoever follows it has agreed. */
  admitsLoss: boolean;
}

const COMMAND = /(?<=["` ]hypercore )[a-z][^"`>]*/g;
/** A flag, with its value if that is a number, a path or an assignment. */
const FLAG = /(?<= )--[a-z-]+( (\d+|[./][^\s,]*|\S+=\w+))?/g;
const LOSS = /delet|replaces|without (it|th)|outdated/;

/** Returns the commands that the output of a command names, and that command with each flag that the output names. */
export function adviceIn(output: string, command: readonly string[]): Advice[] {
  return output.split(/\n|;|, or(?= )|, and(?= --)/).flatMap((clause) => {
    const commands = (clause.match(COMMAND) ?? []).map((text) => text.trim().split(" "));
    const flags = (clause.replace(COMMAND, "").match(FLAG) ?? []).map((text) => text.split(" "));
    const base = /deploy (it )?with /.test(clause) && command[0] !== "up" ? ["up", "--yes"] : command;
    const repeats = flags.flatMap(([flag, ...value]) => {
      if (clause.includes(`without ${flag}`)) return [command.filter((each) => each !== flag)];
      return command.includes(flag) ? [] : [base.toSpliced(1, 0, flag, ...value)];
    });
    return [...commands, ...repeats].map((args) => ({ args, admitsLoss: LOSS.test(clause) }));
  });
}
