// Licences prints the licences and notices of everything that is linked into the program in the working directory.
package main

import (
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// A line for each package: its module, a tab, and the module's folder.
const listFormat = "{{with .Module}}{{if not .Main}}{{.Path}} {{.Version}}\t{{.Dir}}{{end}}{{end}}"

var legalFile = regexp.MustCompile(`(?i)^(licen[cs]e|copying|notice|patents|e[dp]l-v)`)

func main() {
	list := exec.Command("go", "list", "-deps", "-f", listFormat, ".")
	list.Stderr = os.Stderr
	listed, err := list.Output()
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("outrigger-components contains the modules below, and Go's standard library, which has the licence of golang.org/x/sys.")
	fmt.Println("`go mod download MODULE@VERSION` fetches the source of a module.")
	for _, line := range slices.Compact(slices.Sorted(strings.Lines(string(listed)))) {
		module, folder, _ := strings.Cut(strings.TrimSpace(line), "\t")
		if err := printModule(module, folder); err != nil {
			log.Fatal(err)
		}
	}
}

func printModule(module, folder string) error {
	files, err := os.ReadDir(folder)
	if err != nil {
		return err
	}
	files = slices.DeleteFunc(files, func(file os.DirEntry) bool { return file.IsDir() || !legalFile.MatchString(file.Name()) })
	if len(files) == 0 {
		return fmt.Errorf("%s has no licence file", module)
	}
	for _, file := range files {
		text, err := os.ReadFile(filepath.Join(folder, file.Name()))
		if err != nil {
			return err
		}
		fmt.Printf("\n===== %s: %s =====\n\n%s\n", module, file.Name(), text)
	}
	return nil
}
