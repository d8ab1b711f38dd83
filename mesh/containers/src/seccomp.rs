//! The system calls that a container may use. They are those that docker allows; all others fail with `EPERM`.
//!
//! runc skips a name that the processor or its libseccomp lacks, so one list serves all boards. It answers `ENOSYS` to calls
//! that are newer than all in the list, so that programs fall back to older ones.

use std::env::consts::ARCH;

use oci_spec::OciSpecError;
use oci_spec::runtime::LinuxSeccompAction::{ScmpActAllow, ScmpActErrno};
use oci_spec::runtime::LinuxSeccompOperator::{
    self, ScmpCmpEq, ScmpCmpGt, ScmpCmpLt, ScmpCmpMaskedEq,
};
use oci_spec::runtime::{
    Arch, Capabilities, Capability, LinuxSeccomp, LinuxSeccompArgBuilder, LinuxSeccompBuilder,
    LinuxSyscall, LinuxSyscallBuilder,
};
use rustix::io::Errno;
use rustix::thread::UnshareFlags;

/// The profile for a container with these capabilities.
pub(super) fn profile(capabilities: &Capabilities) -> Result<LinuxSeccomp, OciSpecError> {
    let granted = BY_CAPABILITY.iter().filter(|(it, _)| capabilities.contains(it));
    let lists = ALWAYS.iter().chain(granted.map(|(_, calls)| calls));
    let mut names: Vec<_> = lists.flat_map(|it| it.split_whitespace()).map(String::from).collect();
    names.sort_unstable();
    names.dedup();
    let mut rules = vec![LinuxSyscallBuilder::default().names(names).action(ScmpActAllow).build()];
    rules.extend(PERSONALITIES.map(|it| allow_if("personality", ScmpCmpEq, it)));
    rules.extend([
        allow_if("socket", ScmpCmpLt, AF_ALG),
        allow_if("socket", ScmpCmpEq, AF_ALG + 1),
        allow_if("socket", ScmpCmpGt, AF_VSOCK),
    ]);
    if !capabilities.contains(&Capability::SysAdmin) {
        // The flags, masked with the value, must be 0.
        rules.push(allow_if("clone", ScmpCmpMaskedEq, NAMESPACES.bits()));
        // A filter cannot read the flags of `clone3`. After `ENOSYS`, the C library uses `clone`.
        let rule = LinuxSyscallBuilder::default().names(["clone3".to_owned()]).action(ScmpActErrno);
        rules.push(rule.errno_ret(Errno::NOSYS.raw_os_error().unsigned_abs()).build());
    }
    LinuxSeccompBuilder::default()
        .default_action(ScmpActErrno)
        .architectures(architectures())
        .syscalls(rules.into_iter().collect::<Result<Vec<_>, _>>()?)
        .build()
}

/// Whether the kernel can filter system calls.
pub(super) fn is_available() -> bool {
    std::fs::read_to_string("/proc/self/status").is_ok_and(|text| text.contains("\nSeccomp:"))
}

/// Allows a call if `comparison` holds between the first argument and `value`.
fn allow_if(
    name: &str,
    comparison: LinuxSeccompOperator,
    value: u32,
) -> Result<LinuxSyscall, OciSpecError> {
    let test =
        LinuxSeccompArgBuilder::default().index(0_usize).op(comparison).value(value).build()?;
    LinuxSyscallBuilder::default()
        .names([name.to_owned()])
        .action(ScmpActAllow)
        .args([test])
        .build()
}

/// A program of another architecture is killed. The kernel, this program and the image may each have 32 or 64 bits. runc adds
/// its own architecture.
fn architectures() -> &'static [Arch] {
    match ARCH {
        "x86" | "x86_64" => &[Arch::ScmpArchX86_64, Arch::ScmpArchX86, Arch::ScmpArchX32],
        "arm" | "aarch64" => &[Arch::ScmpArchAarch64, Arch::ScmpArchArm],
        _ => &[],
    }
}

/// Sockets to the kernel's ciphers, and to the host of a virtual machine. No network namespace confines them.
const AF_ALG: u32 = 38;
const AF_VSOCK: u32 = 40;
/// Linux and 32-bit Linux, each also with the version number of 2.6, and the value that queries the current one.
const PERSONALITIES: [u32; 5] = [0, 0x8, 0x2_0000, 0x2_0008, u32::MAX];
const NAMESPACES: UnshareFlags = UnshareFlags::NEWCGROUP
    .union(UnshareFlags::NEWIPC)
    .union(UnshareFlags::NEWNET)
    .union(UnshareFlags::NEWNS)
    .union(UnshareFlags::NEWPID)
    .union(UnshareFlags::NEWUSER)
    .union(UnshareFlags::NEWUTS);

/// The calls that come with a capability.
const BY_CAPABILITY: [(Capability, &str); 14] = [
    (Capability::Bpf, "bpf"),
    (Capability::DacReadSearch, "open_by_handle_at"),
    (Capability::Perfmon, "perf_event_open"),
    (Capability::Syslog, "syslog"),
    (
        Capability::SysAdmin,
        "clone clone3 setns unshare sethostname setdomainname
         mount umount umount2 mount_setattr move_mount open_tree fsopen fsconfig fsmount fspick quotactl quotactl_fd
         bpf perf_event_open syslog fanotify_init lookup_dcookie lsm_get_self_attr lsm_set_self_attr lsm_list_modules",
    ),
    (Capability::SysBoot, "reboot"),
    (Capability::SysChroot, "chroot"),
    (Capability::SysModule, "init_module finit_module delete_module"),
    (Capability::SysNice, "mbind get_mempolicy set_mempolicy set_mempolicy_home_node"),
    (Capability::SysPacct, "acct"),
    (Capability::SysPtrace, "kcmp pidfd_getfd process_madvise"),
    (Capability::SysRawio, "ioperm iopl"),
    (Capability::SysTime, "clock_settime clock_settime64 settimeofday stime"),
    (Capability::SysTtyConfig, "vhangup"),
];

/// The calls that every container has.
const ALWAYS: [&str; 15] = [
    // Open files.
    "open openat openat2 creat close close_range dup dup2 dup3 fcntl fcntl64 flock ioctl pipe pipe2 lseek _llseek
     read readv pread64 preadv preadv2 write writev pwrite64 pwritev pwritev2 sendfile sendfile64 copy_file_range splice
     tee vmsplice truncate truncate64 ftruncate ftruncate64 fallocate fadvise64 fadvise64_64 readahead cachestat
     sync syncfs fsync fdatasync sync_file_range sync_file_range2",
    // Names and folders.
    "getcwd chdir fchdir getdents getdents64 mkdir mkdirat rmdir mknod mknodat link linkat symlink symlinkat readlink
     readlinkat unlink unlinkat rename renameat renameat2 name_to_handle_at listmount statmount",
    // Properties of files.
    "stat stat64 lstat lstat64 fstat fstat64 fstatat64 newfstatat statx statfs statfs64 fstatfs fstatfs64 access faccessat
     faccessat2 umask chmod fchmod fchmodat fchmodat2 chown chown32 lchown lchown32 fchown fchown32 fchownat
     utime utimes futimesat utimensat utimensat_time64",
    // Extended attributes.
    "getxattr lgetxattr fgetxattr getxattrat setxattr lsetxattr fsetxattr setxattrat listxattr llistxattr flistxattr
     listxattrat removexattr lremovexattr fremovexattr removexattrat",
    // Waiting for events. io_uring is left out: a filter cannot see its operations.
    "select _newselect pselect6 pselect6_time64 poll ppoll ppoll_time64 epoll_create epoll_create1 epoll_ctl epoll_ctl_old
     epoll_wait epoll_wait_old epoll_pwait epoll_pwait2 eventfd eventfd2 inotify_init inotify_init1 inotify_add_watch
     inotify_rm_watch fanotify_mark io_setup io_destroy io_submit io_cancel io_getevents io_pgetevents io_pgetevents_time64",
    // Memory.
    "brk mmap mmap2 munmap mremap mprotect mseal msync madvise mincore remap_file_pages mlock mlock2 mlockall munlock
     munlockall membarrier memfd_create memfd_secret map_shadow_stack pkey_alloc pkey_free pkey_mprotect",
    // Processes. Since Linux 4.8, `ptrace` cannot get around a filter.
    "fork vfork execve execveat exit exit_group wait4 waitid waitpid getpid getppid gettid getpgid setpgid getpgrp getsid
     setsid pidfd_open process_mrelease prctl getrlimit ugetrlimit setrlimit prlimit64 getrusage times
     ptrace process_vm_readv process_vm_writev",
    // Threads and scheduling.
    "futex futex_time64 futex_wait futex_waitv futex_wake futex_requeue get_robust_list set_robust_list set_tid_address
     get_thread_area set_thread_area rseq getcpu getpriority setpriority ioprio_get ioprio_set sched_yield
     sched_getaffinity sched_setaffinity sched_getattr sched_setattr sched_getparam sched_setparam sched_getscheduler
     sched_setscheduler sched_get_priority_min sched_get_priority_max sched_rr_get_interval sched_rr_get_interval_time64",
    // Users and rights.
    "getuid getuid32 geteuid geteuid32 getresuid getresuid32 setuid setuid32 setreuid setreuid32 setresuid setresuid32
     setfsuid setfsuid32 getgid getgid32 getegid getegid32 getresgid getresgid32 setgid setgid32 setregid setregid32
     setresgid setresgid32 setfsgid setfsgid32 getgroups getgroups32 setgroups setgroups32 capget capset seccomp
     landlock_create_ruleset landlock_add_rule landlock_restrict_self",
    // Signals.
    "kill tkill tgkill pidfd_send_signal pause restart_syscall sigaltstack signalfd signalfd4 sigprocmask sigreturn
     rt_sigaction rt_sigpending rt_sigprocmask rt_sigqueueinfo rt_tgsigqueueinfo rt_sigreturn rt_sigsuspend
     rt_sigtimedwait rt_sigtimedwait_time64",
    // Clocks and timers. The kernel lets only `SYS_TIME` adjust a clock.
    "time gettimeofday clock_gettime clock_gettime64 clock_getres clock_getres_time64 adjtimex clock_adjtime
     clock_adjtime64 nanosleep clock_nanosleep clock_nanosleep_time64 alarm getitimer setitimer timer_create timer_delete
     timer_getoverrun timer_gettime timer_gettime64 timer_settime timer_settime64 timerfd_create timerfd_gettime
     timerfd_gettime64 timerfd_settime timerfd_settime64",
    // Sockets.
    "socketcall socketpair bind listen accept accept4 connect shutdown getsockname getpeername getsockopt setsockopt
     send sendto sendmsg sendmmsg recv recvfrom recvmsg recvmmsg recvmmsg_time64",
    // Queues, semaphores and shared memory.
    "ipc msgget msgctl msgsnd msgrcv semget semctl semop semtimedop semtimedop_time64 shmget shmctl shmat shmdt mq_open
     mq_unlink mq_getsetattr mq_notify mq_timedsend mq_timedsend_time64 mq_timedreceive mq_timedreceive_time64",
    // The system.
    "uname sysinfo getrandom",
    // Only for x86, ARM or RISC-V.
    "arch_prctl modify_ldt uretprobe arm_fadvise64_64 arm_sync_file_range breakpoint cacheflush set_tls
     riscv_flush_icache riscv_hwprobe",
];
