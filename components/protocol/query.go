// Queries of state stores.

package protocol

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"github.com/dapr/components-contrib/state"
	"github.com/dapr/components-contrib/state/query"
	pb "github.com/dapr/dapr/pkg/proto/components/v1"
	"google.golang.org/grpc/codes"
)

// Components paste paths into their query languages without quoting them.
var safePath = regexp.MustCompile(`^([\pL\pN_.]|-[\pL\pN]|\[\d+\])+$`)

func (stateService) Query(ctx context.Context, r *pb.QueryRequest) (*pb.QueryResponse, error) {
	store, err := instance[state.Store](ctx)
	if err != nil {
		return nil, err
	}
	querier, ok := store.(state.Querier)
	if !ok || !slices.Contains(store.Features(), state.FeatureQueryAPI) {
		return nil, Refuse(codes.Unimplemented, "the store has no queries")
	}
	parsed, err := parseQuery(r.Query)
	if err != nil {
		return nil, Refuse(codes.InvalidArgument, "the store cannot run this query: %v", err)
	}
	found, err := querier.Query(ctx, &state.QueryRequest{Query: parsed, Metadata: writable(r.Metadata)})
	if err != nil {
		return nil, err
	}
	response := &pb.QueryResponse{Token: found.Token, Metadata: sendable(found.Metadata)}
	for _, item := range found.Results {
		response.Items = append(response.Items,
			&pb.QueryItem{Key: item.Key, Data: item.Data, Etag: etagMessage(item.ETag), Error: text(&item.Error)})
	}
	return response, nil
}

func parseQuery(message *pb.Query) (parsed query.Query, err error) {
	page := message.GetPagination()
	parsed.Page = query.Pagination{Limit: int(page.GetLimit()), Token: page.GetToken()}
	for _, sorting := range message.GetSort() {
		if err := checkComparison(sorting.Key); err != nil {
			return parsed, err
		}
		parsed.Sort = append(parsed.Sort, query.Sorting{Key: sorting.Key, Order: sorting.Order.String()})
	}
	if len(message.GetFilter()) == 0 {
		return parsed, nil
	}
	parsed.Filters = map[string]any{}
	for operator, operands := range message.Filter {
		if parsed.Filters[operator], err = DecodeExactly(operands.GetValue(), nil); err != nil {
			return parsed, err
		}
	}
	if parsed.Filter, err = query.ParseFilter(parsed.Filters); err != nil {
		return parsed, err
	}
	return parsed, checkFilters(parsed.Filter)
}

func checkFilters(filters ...query.Filter) (err error) {
	for _, filter := range filters {
		switch f := filter.(type) {
		case *query.AND:
			err = checkFilters(f.Filters...)
		case *query.OR:
			err = checkFilters(f.Filters...)
		case *query.IN:
			err = checkComparison(f.Key, f.Vals...)
		case *query.EQ:
			err = checkComparison(f.Key, f.Val)
		case *query.NEQ:
			err = checkComparison(f.Key, f.Val)
		case *query.GT:
			err = checkComparison(f.Key, f.Val)
		case *query.GTE:
			err = checkComparison(f.Key, f.Val)
		case *query.LT:
			err = checkComparison(f.Key, f.Val)
		case *query.LTE:
			err = checkComparison(f.Key, f.Val)
		default:
			err = errors.New("unknown operator")
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func checkComparison(path string, operands ...any) error {
	if !safePath.MatchString(path) {
		return fmt.Errorf("the path %q has special characters", path)
	}
	for _, operand := range operands {
		switch operand.(type) {
		case string, float64, int64, bool:
		default:
			return fmt.Errorf("%s can only be compared with a string, a number or a boolean", path)
		}
	}
	return nil
}
