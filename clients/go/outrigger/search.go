package outrigger

import (
	"cmp"
	"context"
	"iter"
	"net/url"
	"strconv"
	"strings"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

const defaultPageSize = 100

// ListOptions selects the entries of [List].
type ListOptions struct {
	// Prefix is what the keys begin with.
	Prefix string
	// PageSize is the number of entries in each request, up to 1,000. The default is 100.
	PageSize int
}

// QueryOptions selects and orders the entries of [Query].
type QueryOptions struct {
	// Filter is encoded as a filter of Dapr's query API, such as {"GT": {"cents": 100}}.
	Filter any
	// Sort orders the entries. Its first element counts most.
	Sort []Sort
	// Prefix is what the keys begin with. It spares the runtime from examining other keys, such as receipts.
	Prefix string
	// PageSize is the number of entries in each request. The default is 100.
	PageSize int
}

// Sort orders a query by a field, such as "address.city".
type Sort struct {
	Field      string
	Descending bool
}

// List iterates over the entries of a store, except the receipts of [Once] and the generations of
// [Project]. An error ends the iteration.
func List[T any](ctx context.Context, state *State, options ListOptions) iter.Seq2[Entry[T], error] {
	return entries[T](func(after string) ([]wire.BulkStateItem, string, error) {
		query := url.Values{
			"prefix": {options.Prefix},
			"after":  {after},
			"limit":  {strconv.Itoa(cmp.Or(options.PageSize, defaultPageSize))},
			"values": {"true"},
		}
		page, err := bodyOf[wire.StatePage](state.client.send(ctx, request{route: wire.ListState(state.store), query: query}))
		return page.Items, page.Next, err
	})
}

// Query is like [List] for the entries that match a filter. It uses no index, and is not a snapshot.
func Query[T any](ctx context.Context, state *State, options QueryOptions) iter.Seq2[Entry[T], error] {
	return entries[T](func(token string) ([]wire.BulkStateItem, string, error) {
		page, err := bodyOf[wire.StateQueryResults](state.client.send(ctx, request{
			route: wire.QueryStateAlpha1(state.store),
			// With partial pages, an unsorted query works on a store of any size.
			metadata: map[string]string{"prefix": options.Prefix, "partial": strconv.FormatBool(len(options.Sort) == 0)},
			body:     options.body(token),
		}))
		return page.Results, page.Token, err
	})
}

func (o QueryOptions) body(token string) map[string]any {
	sort := []map[string]string{}
	for _, by := range o.Sort {
		order := "ASC"
		if by.Descending {
			order = "DESC"
		}
		sort = append(sort, map[string]string{"key": by.Field, "order": order})
	}
	page := map[string]any{"limit": cmp.Or(o.PageSize, defaultPageSize), "token": token}
	return map[string]any{"filter": o.Filter, "sort": sort, "page": page}
}

// entries iterates over pages until one has no cursor to the next. An earlier page may be empty.
func entries[T any](page func(cursor string) ([]wire.BulkStateItem, string, error)) iter.Seq2[Entry[T], error] {
	return func(yield func(Entry[T], error) bool) {
		for cursor := ""; ; {
			items, next, err := page(cursor)
			if err != nil {
				yield(Entry[T]{}, err)
				return
			}
			for _, item := range items {
				if strings.HasPrefix(item.Key, receiptPrefix) || strings.HasPrefix(item.Key, generationPrefix) {
					continue
				}
				entry, err := decodeEntry[T](rawEntry{item.Key, item.Data, item.ETag, true})
				if item.Error != "" {
					err = errorf("cannot read %q: %s", item.Key, item.Error)
				}
				if !yield(entry, err) || err != nil {
					return
				}
			}
			if cursor = next; cursor == "" {
				return
			}
		}
	}
}
