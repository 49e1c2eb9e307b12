package multiraft

import (
	"errors"
	"testing"
)

func TestInboxQueuesOnce(t *testing.T) {
	pushes := 0
	b := &inbox{push: func() { pushes++ }}
	b.raise(evTick)
	b.enqueue(command{kind: commandWake})
	if events := b.begin(); pushes != 1 || events != evTick|evInbox {
		t.Fatalf("two events: %d pushes, events %b", pushes, events)
	}
	if b.raise(evSchedule); pushes != 1 {
		t.Fatal("the group was queued during its turn")
	}
	if b.release(); pushes != 2 || !b.queued() || b.begin() != evSchedule {
		t.Fatal("an event during a turn did not cause another turn")
	}
	if b.release(); pushes != 2 || b.queued() {
		t.Fatal("a group without events stayed in the queue")
	}
}

func TestInboxDuringRemoval(t *testing.T) {
	b := &inbox{push: func() {}}
	b.await(awaited{on: true})
	if b.complete(completion{}); b.queued() {
		t.Error("a completion without responses caused a turn")
	}
	b.removing.Store(true)
	if b.complete(completion{}); !b.queued() {
		t.Error("a completion caused no turn, although a removal waits for it")
	}
	b.close()
	in := &incomingSnapshot{verdict: make(chan verdict, 1)}
	b.enqueue(command{kind: commandSnapshot, snapshot: in})
	if len(in.verdict) == 0 || !errors.Is((<-in.verdict).err, errRemoved) {
		t.Error("a closed inbox did not reject a snapshot")
	}
}
