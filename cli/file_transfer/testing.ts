/** Scripts that create files of every kind, and that describe them. */

export const ODD_FILES =
  /* sh */ `mkdir -p closed empty; echo text >closed/file; ln closed/file hard; ln -s /nowhere soft
mkfifo pipe; : >"ü $(printf '%0120d' 0)"; seq 100000 >large; chmod 4750 large; chmod 555 closed
touch -h -d @1000000000 ./* closed/file .`;
export const LIST =
  /* sh */ `find . -printf '%p %M %n %Ts %l\\n' | sort; find . -type f -exec cksum {} + | sort`;
