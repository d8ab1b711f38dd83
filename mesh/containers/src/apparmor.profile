# The limits of Docker's default profile. A board keeps a loaded profile until it reboots.
profile hedgerow-default flags=(attach_disconnected,mediate_deleted) {
  # A program inherits this profile, so no profile of the board attaches to its path.
  /{,**} rwlkmix,
  capability,
  network,
  unix,

  # The PID namespace limits the receivers. The senders, such as runc, may have any profile.
  signal,
  ptrace (readby, tracedby),
  # The kernel may stack another profile on this one, which lengthens the name.
  ptrace (read, trace) peer=hedgerow-default**,

  umount,
  audit deny mount,

  # In /proc, only the folders of processes and sys/kernel/shm* are writable.
  deny /proc/* w,
  deny /proc/{[^0-9s/],s[^y/],sys[^/]}*/** w,
  deny /proc/sys/{[^k],kernel/[^s],kernel/s[^h],kernel/sh[^m]}** w,
  deny /proc/{kcore,sysrq-trigger} rwlkx,

  # In /sys, only fs/cgroup is writable.
  deny /sys/{[^f],f[^s],fs/[^c],fs/c[^g]}** wlkx,
  deny /sys/{devices/virtual/powercap,firmware,kernel/security}/** rwlkx,
}
