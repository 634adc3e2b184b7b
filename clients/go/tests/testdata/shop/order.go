// Iteration over maps.

package shop

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"sort"
	"strings"
	"time"

	"outrigger.dev/outrigger.git/clients/go/outrigger"
	"outrigger.dev/outrigger.git/clients/go/workflow"
)

func orderMatters(ctx *workflow.Context, cart map[string]int, prices map[string]float64) (any, error) {
	for item := range cart { // want: the loop over cart has a random order: iterate over slices.Sorted(maps.Keys(m))
		if _, err := echo.Run(ctx, item); err != nil {
			return nil, err
		}
	}
	start := func(item string) *workflow.Future[any] { return echo.Start(ctx, item) }
	futures := map[string]*workflow.Future[any]{}
	for item := range maps.Keys(cart) { // want: the loop over maps.Keys(cart)
		futures[item] = start(item)
	}
	ids := map[string]string{}
	for item := range cart { // want: the loop over cart
		ids[item] = ctx.UUID()
	}

	var unsorted, late, firstFew []string
	for item := range cart { // want: the loop over cart
		unsorted = append(unsorted, item)
	}
	for item := range cart { // want: the loop over cart
		late = append(late, item)
	}
	ctx.SetStatus(late[0])
	slices.Sort(late)
	for item := range cart { // want: the loop over cart
		if len(firstFew) < 3 {
			firstFew = append(firstFew, item)
		}
	}
	slices.Sort(firstFew)
	ctx.SetStatus(slices.Collect(maps.Values(cart))) // want: maps.Values(cart) has a random order

	var text, last string
	var builder strings.Builder
	var sum float64
	var most, count int
	for item := range cart { // want: the loop over cart
		text += item
	}
	for item := range cart { // want: the loop over cart
		builder.WriteString(item)
	}
	for _, price := range prices { // want: the loop over prices
		sum += price
	}
	for item, amount := range cart { // want: the loop over cart
		if amount > most {
			most = amount
			last = item
		}
	}
	for _, amount := range cart { // want: the loop over cart
		count += amount
		if amount > 5 {
			break
		}
	}
	byAmount := map[int]string{}
	for item, amount := range cart { // want: the loop over cart
		byAmount[amount] = item
	}
	for _, amount := range cart { // want: the loop over cart
		if amount > 5 {
			last = "large"
		} else {
			last = "small"
		}
	}
	return []any{last, anyKey(cart)}, nil
}

func anyKey[M ~map[K]V, K comparable, V any](m M) (none K) {
	for key := range m { // want: the loop over m
		return key
	}
	return none
}

func orderIsHarmless(ctx *workflow.Context, cart, gifts map[string]int, due map[string]time.Time) (bool, error) {
	for _, item := range slices.Sorted(maps.Keys(cart)) {
		if _, err := echo.Run(ctx, item); err != nil {
			return false, err
		}
	}
	var items []string
	for item, amount := range cart {
		if amount == 0 {
			continue
		}
		items = append(items, strings.ToUpper(item))
	}
	for item := range gifts {
		items = append(items, item)
	}
	sort.Strings(items)

	names := make([]string, len(cart))
	position := 0
	for item := range cart {
		names[position] = item
		position++
	}
	sort.Slice(names, func(a, b int) bool { return names[a] < names[b] })
	amounts := slices.Collect(maps.Values(cart))
	slices.Sort(amounts)

	var total, most, least int
	var hasGift bool
	query := url.Values{}
	doubled := map[string]int{}
	seen := map[int]struct{}{}
	for item, amount := range cart {
		if amount < 0 {
			return false, outrigger.Reject("a negative amount of " + item)
		}
		twice := 2 * amount
		doubled[item] = twice
		seen[amount] = struct{}{}
		total += amount
		least = min(least, amount)
		if amount > most {
			most = amount
		}
		if _, ok := gifts[item]; ok {
			hasGift = true
			delete(gifts, item)
		}
		ctx.Log().Info("counted", "item", item)
		fmt.Println(item)
		query.Set(item, "1")
	}
	var first time.Time
	for _, at := range due {
		if at.Before(first) {
			first = at
		}
	}
	for range cart {
		if err := ctx.Sleep(time.Hour); err != nil {
			return false, err
		}
	}
	for _, amount := range cart {
		if amount > 100 {
			return true, nil
		}
	}
	return hasGift, nil
}
