package outriggertest

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"time"

	"outrigger.dev/outrigger.git/clients/go/internal/exactjson"
)

const (
	stopTimeout = 15 * time.Second
	// pipeTimeout ends the wait for output that a stray child of the runtime keeps open.
	pipeTimeout    = time.Second
	maxOutputBytes = 256 << 10
)

// process is a running `outrigger test-runtime`.
type process struct {
	command *exec.Cmd
	stdin   io.Closer
	output  *output
	exited  chan struct{}
}

func startProcess(options Options) (*process, error) {
	binary, err := exec.LookPath(cmp.Or(os.Getenv("OUTRIGGER_BIN"), "outrigger"))
	if err != nil {
		return nil, fmt.Errorf("put the outrigger binary on the PATH, or set OUTRIGGER_BIN to its path: %w", err)
	}
	p := &process{
		command: exec.Command(binary, options.arguments()...),
		output:  &output{ready: make(chan ports, 1)},
		exited:  make(chan struct{}),
	}
	p.command.Env = os.Environ()
	for name, value := range options.Env {
		p.command.Env = append(p.command.Env, name+"="+value)
	}
	p.command.Stdout, p.command.Stderr, p.command.WaitDelay = p.output, p.output, pipeTimeout
	if p.stdin, err = p.command.StdinPipe(); err != nil {
		return nil, err
	}
	if err := p.command.Start(); err != nil {
		return nil, err
	}
	go func() {
		_ = p.command.Wait() // ProcessState has the result.
		close(p.exited)
	}()
	return p, nil
}

func (o Options) arguments() []string {
	arguments := []string{"test-runtime", "--until-stdin-closes", fmt.Sprintf("--timeout=%dms", o.Timeout.Milliseconds())}
	if o.RunFile != "" {
		arguments = append(arguments, "--run-file="+o.RunFile)
	}
	for _, app := range o.Stubs {
		arguments = append(arguments, "--stub="+app)
	}
	for _, name := range o.Real {
		arguments = append(arguments, "--real="+name)
	}
	return append(arguments, o.Args...)
}

func (p *process) waitUntilReady(timeout time.Duration) (ports, error) {
	select {
	case ready := <-p.output.ready:
		return ready, nil
	case <-p.exited:
		return ports{}, fmt.Errorf("the runtime ended before it was ready: %v", p.command.ProcessState)
	case <-time.After(timeout):
		return ports{}, fmt.Errorf("the runtime was not ready within %v", timeout)
	}
}

// stop returns when the runtime has exited. Only then may the output be read.
func (p *process) stop() error {
	_ = p.stdin.Close() // It is closed already if the runtime has exited.
	select {
	case <-p.exited:
		return nil
	case <-time.After(stopTimeout):
		err := p.command.Process.Kill()
		<-p.exited
		return errors.Join(fmt.Errorf("the runtime did not stop within %v, and was killed", stopTimeout), err)
	}
}

// output keeps the end of what the runtime prints, and finds the ready line in it.
type output struct {
	ready    chan ports
	wasReady bool
	line     []byte
	tail     []byte
}

func (o *output) Write(chunk []byte) (int, error) {
	o.tail = append(o.tail, chunk...)
	o.tail = o.tail[max(len(o.tail)-maxOutputBytes, 0):]
	for rest := chunk; !o.wasReady && len(rest) > 0; {
		part, after, complete := bytes.Cut(rest, []byte("\n"))
		o.line, rest = append(o.line, part...), after
		if complete {
			if line, err := exactjson.Decode[ports](o.line); err == nil && line.Ready {
				o.wasReady = true
				o.ready <- line
			}
			o.line = nil
		}
	}
	return len(chunk), nil
}

func (o *output) String() string { return string(o.tail) }
