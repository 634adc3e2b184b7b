// Helpers that return a list in the order of a map.

package shop

import (
	"maps"
	"slices"
	"sort"

	"outrigger.dev/outrigger.git/clients/go/workflow"
)

func keysOf[V any](m map[string]V) []string {
	var keys []string
	for key := range m {
		keys = append(keys, key)
	}
	return keys
}

func itemsOf(cart map[string]int) (count int, items []string) {
	items = keysOf(cart)
	count = len(cart)
	return
}

func amountsOf(cart map[string]int) []int { return slices.Collect(maps.Values(cart)) }

func firstAndAll(cart map[string]int) (string, []string) {
	var items []string
	for item := range cart { // want: the loop over cart
		items = append(items, item)
	}
	return items[0], items
}

func callersSort(ctx *workflow.Context, cart, gifts map[string]int) {
	keys := keysOf(cart)
	keys = append(keys, keysOf[int](gifts)...)
	sort.Strings(keys)
	count, items := itemsOf(cart)
	ctx.SetStatus(count)
	slices.Sort(items)
	var amounts = amountsOf(cart)
	slices.Sort(amounts)
	first, all := firstAndAll(cart)
	slices.Sort(all)
	ctx.SetStatus([]any{keys, items, amounts, first, len(keysOf(cart)), slices.Sorted(slices.Values(keysOf(cart)))})
}

func callersDoNotSort(ctx *workflow.Context, cart map[string]int) {
	keys := keysOf(cart) // want: keysOf returns a list in the random order of a map: sort it
	ctx.SetStatus(keys[0])
	sort.Strings(keys)
	_, items := itemsOf(cart) // want: itemsOf returns a list
	ctx.SetStatus(items)
	for _, amount := range amountsOf(cart) { // want: amountsOf returns a list
		ctx.SetStatus(amount)
	}
	ctx.SetStatus(keysOf(cart)) //outrigger:unchecked the cart has one item
}

var listing = workflow.NewQuery[map[string]int, []string]("listing")

// No workflow code gets the result of a handler or of a workflow.
func answerListing(cart map[string]int) ([]string, error) {
	return slices.Collect(maps.Keys(cart)), nil // want: maps.Keys(cart) has a random order
}

var _ = workflow.New("listing", func(ctx *workflow.Context, cart map[string]int) ([]string, error) {
	listing.Handle(ctx, answerListing)
	listing.Handle(ctx, func(cart map[string]int) ([]string, error) {
		return keysOf(cart), nil // want: keysOf returns a list
	})
	return keysOf(cart), nil // want: keysOf returns a list
})
