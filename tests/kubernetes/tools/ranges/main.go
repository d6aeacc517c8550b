// Command ranges asks the snapshot metadata sidecar for the ranges of a VolumeSnapshot in the namespace "default", as a
// backup application does, and prints the offset and the length of each in bytes.
//
//	ranges [-base SNAPSHOT] SNAPSHOT
package main

import (
	"context"
	"flag"
	"fmt"
	"log"

	"github.com/kubernetes-csi/external-snapshot-metadata/pkg/iterator"
	"k8s.io/client-go/rest"
)

type printer struct{}

func (printer) SnapshotMetadataIteratorRecord(_ int, message iterator.IteratorMetadata) error {
	for _, block := range message.BlockMetadata {
		fmt.Println(block.ByteOffset, block.SizeBytes)
	}
	return nil
}

func (printer) SnapshotMetadataIteratorDone(int) error { return nil }

func main() {
	// A small limit makes the answer span several messages.
	args := iterator.Args{Emitter: printer{}, Namespace: "default", MaxResults: 2}
	flag.StringVar(&args.PrevSnapshotName, "base", "", "list the changes since this snapshot")
	flag.Parse()
	args.SnapshotName = flag.Arg(0)
	config, err := rest.InClusterConfig()
	if err != nil {
		log.Fatal(err)
	}
	if args.Clients, err = iterator.BuildClients(config); err != nil {
		log.Fatal(err)
	}
	if err := iterator.GetSnapshotMetadata(context.Background(), args); err != nil {
		log.Fatal(err)
	}
}
