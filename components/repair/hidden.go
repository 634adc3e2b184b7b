// The entries that the runtime removes from the results of queries. They come and go while an app reads pages, so the
// offset of a page must not count them.

package repair

import (
	"regexp"
	"slices"
	"strings"

	"github.com/dapr/components-contrib/metadata"
	"github.com/dapr/components-contrib/state"
)

type hiddenKind struct {
	// A query whose metadata "prefix" starts with this asks for such entries.
	prefix string
	key    *regexp.Regexp
	// If this is set, an entry with another value is the app's own.
	value string
}

// Inbox ids and receipts, as in crates/blocks/state/src/api/inbox.rs.
var hiddenKinds = []hiddenKind{newHiddenKind("inbox:", "true"), newHiddenKind("outrigger-receipt:", "")}

func newHiddenKind(prefix, value string) hiddenKind {
	return hiddenKind{prefix, regexp.MustCompile(`^([^|]*\|\|)?` + prefix + `[^|]*$`), value}
}

func hiddenFrom(request *state.QueryRequest) []hiddenKind {
	prefix, _ := metadata.GetMetadataProperty(request.Metadata, "prefix")
	return slices.DeleteFunc(slices.Clone(hiddenKinds), func(kind hiddenKind) bool { return strings.HasPrefix(prefix, kind.prefix) })
}

func (k hiddenKind) includes(item state.QueryItem) bool {
	return k.key.MatchString(item.Key) && (k.value == "" || k.value == string(item.Data))
}
