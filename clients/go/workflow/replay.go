// Replays stored histories against today's code, without a runtime.

package workflow

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"unicode/utf16"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

// Replay replays the instances that `outrigger workflow export` has written, and returns their number.
// No step runs. The error names the line and the stored step if the code does not agree with a history.
// Without definitions, it uses all that the program has declared.
func Replay(export []byte, definitions ...Definition) (int, error) {
	all, err := catalogOf(definitions)
	if err != nil {
		return 0, err
	}
	instances := &turns{workflows: all.workflows, blockTimeout: defaultBlockTimeout}
	count := 0
	for lines := json.NewDecoder(bytes.NewReader(asUTF8(export))); lines.More(); {
		var line struct{ Turns *wire.TurnItem }
		if err := lines.Decode(&line); err != nil {
			return count, fmt.Errorf("this is no export of workflows: %w", err)
		}
		if line.Turns == nil {
			continue
		}
		item := wire.TurnItem{Instance: line.Turns.Instance, Run: line.Turns.Run, History: line.Turns.History}
		if result := instances.run(item, defaultMaxBytes); result.Error != nil && result.Outcome != outcomeRejected {
			return count, fmt.Errorf("%s does not replay: %s", item.Instance, result.Error.Message)
		}
		count++
	}
	if count == 0 {
		return 0, errors.New("the export has no instance of a workflow of this library")
	}
	return count, nil
}

// asUTF8 also reads what PowerShell writes: a byte order mark, and UTF-16.
func asUTF8(text []byte) []byte {
	rest, isUTF16 := bytes.CutPrefix(text, []byte("\xff\xfe"))
	if !isUTF16 {
		return bytes.TrimPrefix(text, []byte("\xef\xbb\xbf"))
	}
	units := make([]uint16, len(rest)/2)
	for position := range units {
		units[position] = binary.LittleEndian.Uint16(rest[2*position:])
	}
	return []byte(string(utf16.Decode(units)))
}
