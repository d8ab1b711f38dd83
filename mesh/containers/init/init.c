// The first process of a container with `init: true`:  docker-init -- PROGRAM ARGUMENT...
//
// It starts the program, passes all signals on to it, collects ended processes, and ends with the program's exit code.
// It runs in any image, so it uses no C library: the headers only give numbers.

#include <errno.h>
#include <signal.h>
#include <sys/ioctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>

// A system call. A failure is the negative error number.
long sys(long number, long a, long b, long c, long d);

#if defined(__x86_64__) && defined(__LP64__)
__asm__(".text\n.globl _start, sys\n"
        "_start: mov %rsp, %rdi\n and $-16, %rsp\n call start\n"
        "sys: mov %rdi, %rax\n mov %rsi, %rdi\n mov %rdx, %rsi\n mov %rcx, %rdx\n mov %r8, %r10\n syscall\n ret\n");
#elif defined(__aarch64__)
__asm__(".text\n.balign 4\n.globl _start, sys\n"
        "_start: mov x0, sp\n bl start\n"
        "sys: mov x8, x0\n mov x0, x1\n mov x1, x2\n mov x2, x3\n mov x3, x4\n svc 0\n ret\n");
#elif defined(__arm__)
__asm__(".text\n.balign 4\n.arm\n.globl _start, sys\n.type _start, %function\n.type sys, %function\n"
        "_start: mov r0, sp\n bl start\n"
        "sys: push {r7}\n mov r7, r0\n mov r0, r1\n mov r1, r2\n mov r2, r3\n ldr r3, [sp, #4]\n svc 0\n pop {r7}\n bx lr\n"
#ifdef __thumb__
        ".thumb\n"
#endif
);
#else
#error "init has no system calls for this processor"
#endif

// The exit codes of shells.
enum { CANNOT_RUN = 126, NOT_FOUND = 127, SIGNALLED = 128 };
enum { PATH_BYTES_MAX = 4096 };

// A set of signals, as the kernel has it.
typedef unsigned long long signals;
static const signals ALL = ~0ULL;

static void print(const char *text) {
    long length = 0;
    while (text[length]) length++;
    sys(SYS_write, 2, (long)text, length, 0);
}

static _Noreturn void end(int code) {
    for (;;) sys(SYS_exit_group, code, 0, 0, 0);
}

static const char *search_path(char **environment) {
    for (; *environment; environment++) {
        const char *it = *environment;
        if (it[0] == 'P' && it[1] == 'A' && it[2] == 'T' && it[3] == 'H' && it[4] == '=') return it + 5;
    }
    return "/bin:/usr/bin";
}

// Returns only with an error. A script without `#!` goes to the shell; `words[-1]` is the room for its name.
static long execute(char *path, char **words, char **environment) {
    long error = sys(SYS_execve, (long)path, (long)words, (long)environment, 0);
    if (error == -ENOEXEC) {
        char *name = words[0];
        words[-1] = "/bin/sh";
        words[0] = path;
        sys(SYS_execve, (long)words[-1], (long)(words - 1), (long)environment, 0);
        words[0] = name;
    }
    return error;
}

// As `execvp`.
static long search_and_execute(char **words, char **environment) {
    static char path[PATH_BYTES_MAX];
    for (const char *it = words[0]; *it; it++)
        if (*it == '/') return execute(words[0], words, environment);
    long result = -ENOENT;
    for (const char *folder = search_path(environment);; folder++) {
        int length = 0;
        for (; *folder && *folder != ':'; folder++)
            if (length < PATH_BYTES_MAX) path[length++] = *folder;
        if (length > 0 && length < PATH_BYTES_MAX) path[length++] = '/';
        for (const char *it = words[0]; *it && length < PATH_BYTES_MAX; it++) path[length++] = *it;
        if (length < PATH_BYTES_MAX) {
            path[length] = 0;
            long error = execute(path, words, environment);
            if (error != -ENOENT && error != -ENOTDIR) result = error;
        }
        if (!*folder) return result;
    }
}

static _Noreturn void become_program(char **words, char **environment, const signals *blocked) {
    // The program leads a group of its own, which gets the terminal if there is one.
    int self = (int)sys(SYS_getpid, 0, 0, 0, 0);
    sys(SYS_setpgid, 0, 0, 0, 0);
    sys(SYS_ioctl, 0, TIOCSPGRP, (long)&self, 0);
    sys(SYS_rt_sigprocmask, SIG_SETMASK, (long)blocked, 0, sizeof(signals));
    int is_missing = search_and_execute(words, environment) == -ENOENT;
    print("hedgerow: the container cannot run `");
    print(words[0]);
    print(is_missing ? "`: there is no such program\n" : "`: it is not executable\n");
    end(is_missing ? NOT_FOUND : CANNOT_RUN);
}

// The kernel puts the number of arguments on the stack, then the arguments, then the environment.
__attribute__((used)) _Noreturn void start(long *stack) {
    char **arguments = (char **)(stack + 1);
    if (stack[0] < 3) {
        print("usage: docker-init -- PROGRAM ARGUMENT...\n");
        end(CANNOT_RUN);
    }
    signals blocked = 0;
    sys(SYS_rt_sigprocmask, SIG_SETMASK, (long)&ALL, (long)&blocked, sizeof(signals));
    long program = sys(SYS_clone, SIGCHLD, 0, 0, 0);
    if (program == 0) become_program(arguments + 2, arguments + stack[0] + 1, &blocked);
    if (program < 0) {
        print("hedgerow: the container cannot start a process: raise `pids_limit`\n");
        end(CANNOT_RUN);
    }
    for (;;) {
        long signal = sys(SYS_rt_sigtimedwait, (long)&ALL, 0, 0, sizeof(signals));
        if (signal > 0 && signal != SIGCHLD) sys(SYS_kill, program, signal, 0, 0);
        int status = 0;
        for (long ended; (ended = sys(SYS_wait4, -1, (long)&status, WNOHANG, 0)) > 0;)
            if (ended == program) end(WIFEXITED(status) ? WEXITSTATUS(status) : SIGNALLED + WTERMSIG(status));
    }
}
