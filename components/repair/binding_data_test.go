package repair

import (
	"context"
	"reflect"
	"testing"

	"github.com/dapr/components-contrib/bindings"
)

func TestDataKeepsItsMeaning(t *testing.T) {
	for _, it := range []struct {
		rule        dataRule
		given, want string
	}{
		{asGoString, `"\ud83d\ude00 <\/a>\n"`, `"😀 </a>\n"`},
		{asGoString, "\"a file\"\n", "\"a file\"\n"},
		{asGoString, `"\ud800"`, `"\ud800"`},
		{asGoString, `"a","b"`, `"a","b"`},
		{asGoString, `plain`, `plain`},
		{numberAsText, "12345678901234567890.10\n", `"12345678901234567890.10\n"`},
		{numberAsText, `null`, `null`},
		{numberAsText, `"7"`, `"7"`},
		{messageAsText, `{"message":{"total":9007199254740993},"subject":"s"}`, `{"message":"{\"total\":9007199254740993}","subject":"s"}`},
		{messageAsText, `{"message":"text"}`, `{"message":"text"}`},
		{alwaysGoString, `plain`, `"plain"`},
	} {
		if got, err := it.rule([]byte(it.given)); err != nil || string(got) != it.want {
			t.Errorf("%s became %s (%v), want %s", it.given, got, err, it.want)
		}
	}
}

func TestSQLArgumentsKeepTheirDigits(t *testing.T) {
	got, err := sqlArguments(`[7, 0.1, 19.989999999999998, 900719925474099.12, 1234567890123456, -9007199254740993, 18446744073709551615, 12345678901234567.89, "a", null]`)
	check(t, err)
	want := []any{7.0, 0.1, 19.99, "900719925474099.12", int64(1234567890123456), int64(-9007199254740993), uint64(18446744073709551615), "12345678901234567.89", "a", nil}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %#v", got)
	}
	for _, params := range []string{`{}`, `[1] [2]`, `[1`} {
		if _, err := sqlArguments(params); err == nil {
			t.Errorf("accepted %s", params)
		}
	}
}

type acceptingQueue struct{ bindings.InputOutputBinding }

func (acceptingQueue) Init(context.Context, bindings.Metadata) error { return nil }

func (acceptingQueue) Invoke(context.Context, *bindings.InvokeRequest) (*bindings.InvokeResponse, error) {
	return nil, nil
}

func TestAStorageQueueTakesBinaryDataOnlyAsBase64(t *testing.T) {
	for setting, isAccepted := range map[string]bool{"": false, "true": true} {
		queue := storageQueue{InputOutputBinding: acceptingQueue{}}
		var settings bindings.Metadata
		settings.Properties = map[string]string{"encodeBase64": setting}
		check(t, queue.Init(t.Context(), settings))
		if _, err := queue.Invoke(t.Context(), &bindings.InvokeRequest{Data: []byte{0xff}}); (err == nil) != isAccepted {
			t.Errorf("with encodeBase64 %q: %v", setting, err)
		}
	}
}
