//go:build kernel

package shares

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"holdfast/tests/kubernetes/rig"
)

// A writer appends numbered lines to one file under its lock, through a descriptor that stays open.
type writer struct {
	name         string
	acknowledged atomic.Int64
	mutex        sync.Mutex
	longest      time.Duration
}

func lock(file *os.File, kind int16, command int) error {
	for {
		err := syscall.FcntlFlock(file.Fd(), command, &syscall.Flock_t{Type: kind})
		if !errors.Is(err, syscall.EINTR) {
			return err
		}
	}
}

func (w *writer) append(file *os.File) error {
	began := time.Now()
	// The kernel backs off for up to 30 s from a lock that is taken, which would count as a pause.
	for err := lock(file, syscall.F_WRLCK, syscall.F_SETLK); err != nil; err = lock(file, syscall.F_WRLCK, syscall.F_SETLK) {
		if !errors.Is(err, syscall.EAGAIN) {
			return fmt.Errorf("lock: %w", err)
		}
		time.Sleep(20 * time.Millisecond)
	}
	_, err := file.Seek(0, io.SeekEnd)
	if err == nil {
		_, err = fmt.Fprintln(file, w.name, w.acknowledged.Load())
	}
	if err = errors.Join(err, file.Sync(), lock(file, syscall.F_UNLCK, syscall.F_SETLK)); err != nil {
		return err
	}
	w.mutex.Lock()
	w.longest = max(w.longest, time.Since(began))
	w.mutex.Unlock()
	w.acknowledged.Add(1)
	time.Sleep(50 * time.Millisecond)
	return nil
}

// TestGuest runs in the virtual machine, where guest.sh has started a driver for each of two NFS clients. It asks
// TestFailover for each fault on its standard output.
func TestGuest(t *testing.T) {
	server := os.Getenv("SHARE_SERVER")
	if server == "" {
		t.Skip("only the virtual machine runs this")
	}
	ctx, name := t.Context(), os.Getenv("SHARE_VOLUME")
	v := (&rig.Volume{Name: name, ID: name, Capability: rig.Files("ext4")}).As(csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER)
	var machines []*rig.Machine
	var writers []*writer
	var stops []func() error
	var held []*os.File
	for _, client := range []string{"a", "b"} {
		driver, err := rig.Dial("/tmp/" + client + ".sock")
		rig.Must(t, err)
		m := &rig.Machine{Name: client, Dir: "/tmp/" + client + "/" + rig.Driver, Node: csi.NewNodeClient(driver)}
		context := map[string]string{"nfsServer": server}
		rig.Must(t, errors.Join(m.Stage(ctx, v, context), m.Stage(ctx, v, context), m.Publish(ctx, v, "pod", false)))
		open := func(name string) *os.File {
			file, err := os.OpenFile(m.Target(v, "pod")+"/"+name, os.O_RDWR|os.O_CREATE, 0o644)
			rig.Must(t, err)
			return file
		}
		w, log := &writer{name: client}, open("log")
		stop := rig.Repeat(func() error { return w.append(log) })
		machines, writers, held = append(machines, m), append(writers, w), append(held, open("held"))
		stops = append(stops, func() error { return errors.Join(stop(), log.Close()) })
	}
	rig.Must(t, lock(held[0], syscall.F_WRLCK, syscall.F_SETLK))

	pause := func() (longest time.Duration) {
		for _, w := range writers {
			wanted := w.acknowledged.Load() + 20
			for until := time.Now().Add(rig.Patience); w.acknowledged.Load() < wanted; time.Sleep(100 * time.Millisecond) {
				if time.Now().After(until) {
					t.Fatal(w.name, " has stopped: ", stops[w.name[0]-'a']())
				}
			}
			w.mutex.Lock()
			longest, w.longest = max(longest, w.longest), 0
			w.mutex.Unlock()
		}
		return longest
	}
	pause()
	for round, fault := range strings.Split(os.Getenv("SHARE_FAULTS"), ",") {
		fmt.Println("FAULT", fault, round)
		for {
			if _, err := os.Stat(fmt.Sprint("/share/done-", round)); err == nil {
				break
			}
			time.Sleep(500 * time.Millisecond)
		}
		fmt.Printf("PAUSE %s %.1f s\n", fault, pause().Seconds())
		// The first client has held this lock all along. Writing would fail if it had lost it.
		_, err := held[0].WriteString(fault)
		rig.Must(t, errors.Join(err, held[0].Sync()))
		err = lock(held[1], syscall.F_WRLCK, syscall.F_SETLK)
		rig.Must(t, rig.Unless(errors.Is(err, syscall.EAGAIN), "the second client got the first one's lock: ", err))
	}
	rig.Must(t, errors.Join(stops[0](), stops[1](), held[0].Close(), held[1].Close()))

	log, err := os.Open(machines[0].Target(v, "pod") + "/log")
	rig.Must(t, err)
	found := map[string]int64{}
	for lines := bufio.NewScanner(log); lines.Scan(); {
		client, _, _ := strings.Cut(lines.Text(), " ")
		rig.Must(t, rig.Unless(lines.Text() == fmt.Sprint(client, " ", found[client]), "unexpected line ", lines.Text(), " after ", found))
		found[client]++
	}
	rig.Must(t, log.Close())
	for i, m := range machines {
		acknowledged := writers[i].acknowledged.Load()
		fmt.Println("FOUND", m.Name, found[m.Name], "of", acknowledged)
		rig.Must(t, rig.Unless(found[m.Name] == acknowledged, "writes are missing"))
		stats, err := m.Node.NodeGetVolumeStats(ctx, &csi.NodeGetVolumeStatsRequest{VolumeId: v.ID, VolumePath: m.Target(v, "pod")})
		rig.Must(t, rig.Unless(err == nil && stats.Usage[0].Total > 1<<30, stats, err))
		rig.Must(t, rig.Unless(m.Unstage(ctx, v) != nil, "a published share was unstaged"))
		rig.Must(t, errors.Join(m.Unpublish(ctx, v, "pod"), m.Unstage(ctx, v), m.Unstage(ctx, v)))
	}
}
