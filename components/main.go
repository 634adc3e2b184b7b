// Outrigger-components serves the component types of catalog.tsv to the runtime that starts it.
//
// The package protocol is the server, and the package repair corrects faults of single components.
package main

//go:generate go run ./generate

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"runtime/debug"
	"strings"
	"syscall"

	"github.com/dapr/kit/logger"

	"outrigger.dev/outrigger.git/components/protocol"
)

const usage = `usage: outrigger-components COMMAND

  types                                   list the component types and their versions
  serve --socket PATH [--log-level info]  serve them until standard input ends; the runtime runs this`

// The runtime makes a folder with this prefix for the socket.
const folderPrefix = "outrigger-components-"

// The heap is a few megabytes, so at Go's default the collector would run many times a second under load.
const gcPercent = 400

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(arguments []string) error {
	switch {
	case len(arguments) == 1 && arguments[0] == "types":
		for _, entry := range catalog {
			fmt.Printf("%s\t%s\n", strings.Join(entry.Names, ","), entry.Version)
		}
		return nil
	case len(arguments) > 0 && arguments[0] == "serve":
		return serve(arguments[1:])
	default:
		return errors.New(usage)
	}
}

func serve(arguments []string) error {
	flags := flag.NewFlagSet("serve", flag.ContinueOnError)
	socket := flags.String("socket", "", "the path of the Unix socket")
	level := flags.String("log-level", "info", "debug, info, warn or error")
	if flags.Parse(arguments) != nil || *socket == "" {
		return errors.New(usage)
	}
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(gcPercent)
	}
	// Terminals and systemd signal all processes at once, but the runtime needs its components while it drains.
	signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGPIPE)
	listener, err := protocol.Listen(*socket)
	if err != nil {
		return err
	}
	if folder := filepath.Dir(*socket); strings.HasPrefix(filepath.Base(folder), folderPrefix) {
		defer os.Remove(folder) // A runtime that was killed cannot.
	}
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		defer stop()
		_, _ = io.Copy(io.Discard, os.Stdin)
	}()
	fmt.Println("ready")
	return protocol.Serve(ctx, listener, logger.LogLevel(*level), catalog...)
}
