// Package rig runs clusters of Holdfast on machines that are namespaces, and uses their volumes as Kubernetes
// does: through the driver's gRPC calls.
package rig

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Patience is the timeout for every wait. It is long enough that only a hang exceeds it.
const Patience = 90 * time.Second

// Main runs the tests in new network and mount namespaces.
func Main(m *testing.M) {
	const inside = "RIG_INSIDE"
	if os.Getenv(inside) != "" {
		os.Exit(m.Run())
	}
	again := exec.Command("unshare", append([]string{"--net", "--mount", "sh", "-c", `ip link set lo up && exec "$@"`, "sh"}, os.Args...)...)
	again.Env = append(os.Environ(), inside+"=1")
	again.Stdout, again.Stderr = os.Stdout, os.Stderr
	if err := again.Run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// Holdfast is the program under test.
func Holdfast(t testing.TB) string {
	program := os.Getenv("HOLDFAST_BIN")
	if program == "" {
		t.Fatal("HOLDFAST_BIN names no program; tests/kubernetes/run sets it")
	}
	return program
}

// Must ends the test at an error.
func Must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Output runs a command and returns its standard output. An error includes both output streams.
func Output(command *exec.Cmd) (string, error) {
	said, err := command.Output()
	if failed, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("%s: %w: %s%s", command, err, said, failed.Stderr)
	}
	return string(said), err
}

// Run runs a program that has to succeed.
func Run(t testing.TB, words ...string) string {
	t.Helper()
	said, err := Output(exec.Command(words[0], words[1:]...))
	Must(t, err)
	return said
}

// Eventually tries until there is no error.
func Eventually(t testing.TB, what string, try func() error) {
	t.Helper()
	for until := time.Now().Add(Patience); ; time.Sleep(100 * time.Millisecond) {
		err := try()
		if err == nil {
			return
		}
		if time.Now().After(until) {
			t.Fatalf("not in time: %s: %v", what, err)
		}
	}
}

// Unless returns nil if good is true, and otherwise an error that shows the observed values.
func Unless(good bool, seen ...any) error {
	if good {
		return nil
	}
	return errors.New(fmt.Sprint(seen...))
}

// Repeat calls do in the background until it fails. stop waits for one final call and returns the
// error.
func Repeat(do func() error) (stop func() error) {
	var stopped atomic.Bool
	ended := make(chan error, 1)
	go func() {
		for ; ; time.Sleep(10 * time.Millisecond) {
			last := stopped.Load()
			if err := do(); err != nil || last {
				ended <- err
				return
			}
		}
	}()
	return func() error {
		stopped.Store(true)
		return <-ended
	}
}

// MayGrowExt4 reports whether root has CAP_SYS_RESOURCE, which resizing a mounted ext4 requires.
func MayGrowExt4() bool {
	has, err := unix.PrctlRetInt(unix.PR_CAPBSET_READ, unix.CAP_SYS_RESOURCE, 0, 0, 0)
	return err == nil && has == 1
}

// A Process runs in the background.
type Process struct {
	*os.Process
	// Log is the path of the file with the process's standard output and error.
	Log   string
	ended chan struct{}
}

func spawn(t testing.TB, log string, command *exec.Cmd) *Process {
	file, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	Must(t, err)
	defer file.Close()
	command.Stdout, command.Stderr = file, file
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	Must(t, command.Start())
	process := &Process{command.Process, log, make(chan struct{})}
	go func() {
		_ = command.Wait()
		close(process.ended)
	}()
	return process
}

// End sends a signal and waits for the process to exit. It then kills the children, as a container
// runtime would.
func (p *Process) End(signal syscall.Signal) {
	lists, _ := filepath.Glob("/proc/[0-9]*/status")
	for _, list := range lists {
		status, _ := os.ReadFile(list)
		if strings.Contains(string(status), fmt.Sprintf("\nPPid:\t%d\n", p.Pid)) {
			defer syscall.Kill(pidOf(list), syscall.SIGKILL)
		}
	}
	_ = p.Signal(signal)
	<-p.ended
}

func pidOf(path string) (pid int) {
	if _, err := fmt.Sscanf(path, "/proc/%d/", &pid); err != nil {
		panic(err)
	}
	return pid
}

func showLogs(t testing.TB, dir string) {
	logs, _ := filepath.Glob(dir + "/*/*.log")
	devices, _ := filepath.Glob(dir + "/*/run/device/*.log")
	for _, log := range append(logs, devices...) {
		text, _ := os.ReadFile(log)
		lines := strings.Split(string(text), "\n")
		t.Logf("%s ends with:\n%s", log, strings.Join(lines[max(0, len(lines)-12):], "\n"))
	}
}
