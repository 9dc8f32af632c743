/** CPU time of each burn, in seconds. */
export const BURN_S = 4;
/**
 * Uses the CPU until the kernel has counted {@linkcode BURN_S} for the shell, however busy the machine is. Fields
 * 14 and 15 of `stat` are the user and system time, in hundredths of a second.
 */
export const BURN = /* sh */ `used=0
while [ "$used" -lt ${BURN_S * 100} ]; do
  read -r _ _ _ _ _ _ _ _ _ _ _ _ _ user system _ </proc/$$/stat
  used=$((user + system))
done`;
