// Program witness runs the clients of a cluster whose members fail, and judges what they have seen.
//
//	witness [flags] record FILE   runs etcd's official client against all members, and writes the history
//	witness [flags] judge FILE    prints the counts of a history, and what is wrong with it
//	witness forge FILE            falsifies a good history in many ways, and demands that each is found out
//
// While it records, each line of its input is a Phase in JSON, which begins when the program has answered with
// a line. The end of the input ends the clients. harness/witness.py is the other side of this.
//
// Each kind of client has a file, with the checkers of what it sees.
package main

import (
	"flag"
	"fmt"
	"os"
	"time"
)

var (
	endpoints = flag.String("endpoints", "127.0.0.1:2379", "one of each member, with commas between them")
	every     = flag.Duration("every", 50*time.Millisecond, "between the beginnings of two operations of a client on registers")
	seed      = flag.Uint64("seed", 1, "of the clients' choices")
	onlyKeys  = flag.Bool("only-keys", false, "no locks, leases, compactions, or hashes before the end")
	lenient   = flag.Bool("lenient", false, "demand nothing of a lock after a repeated call, as etcd promises nothing there")
	excuse    = flag.String("excuse", "", "the judge leaves out complaints that contain this text")
	cacert    = flag.String("cacert", "", "the authority of the members' certificates; with it the clients use TLS")
	cert      = flag.String("cert", "", "the clients' certificate")
	key       = flag.String("key", "", "the key of the clients' certificate")
)

func main() {
	flag.Parse()
	path, isGood := flag.Arg(1), true
	switch flag.Arg(0) {
	case "record":
		record(path)
	case "judge":
		isGood = judge(readHistory(path))
	case "forge":
		isGood = forge(path)
	default:
		fmt.Fprintln(os.Stderr, "usage: witness [flags] record|judge|forge FILE")
		os.Exit(2)
	}
	if !isGood {
		os.Exit(1)
	}
}
