// Generate writes catalog.go from catalog.tsv. With -check, it fails if catalog.go is out of date.
package main

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"go/format"
	"log"
	"os"
	"strings"
)

const template = `// Code generated from catalog.tsv by "go generate". DO NOT EDIT.

package main

import (
%s
"outrigger.dev/outrigger.git/components/protocol"
"outrigger.dev/outrigger.git/components/repair"
)

var catalog = []protocol.Type{
%s}
`

var separators = strings.NewReplacer("/", "_", "-", "_", ".", "_")

func main() {
	check := flag.Bool("check", false, "compare, and write nothing")
	flag.Parse()
	if err := run(*check); err != nil {
		log.Fatal(err)
	}
}

func run(check bool) error {
	table, err := os.ReadFile("catalog.tsv")
	if err != nil {
		return err
	}
	source, err := render(string(table))
	if err != nil {
		return err
	}
	if !check {
		return os.WriteFile("catalog.go", source, 0o644)
	}
	written, err := os.ReadFile("catalog.go")
	if err == nil && !bytes.Equal(written, source) {
		return errors.New("catalog.go is out of date: run `go generate`")
	}
	return err
}

func render(table string) ([]byte, error) {
	var imports, entries strings.Builder
	for line := range strings.Lines(table) {
		columns := strings.Split(strings.TrimSpace(line), "\t")
		if columns[0] == "" || strings.HasPrefix(line, "#") {
			continue
		}
		if len(columns) != 4 {
			return nil, fmt.Errorf("expected four columns, separated by tabs: %q", line)
		}
		path := columns[2]
		alias := separators.Replace(path)
		fmt.Fprintf(&imports, "%s %q\n", alias, "github.com/dapr/components-contrib/"+path)
		fmt.Fprintf(&entries, "{Names: %#v, Version: %q, New: repair.Of(%q, %s.%s)},\n",
			strings.Split(columns[0], ","), columns[1], path, alias, columns[3])
	}
	return format.Source(fmt.Appendf(nil, template, &imports, &entries))
}
