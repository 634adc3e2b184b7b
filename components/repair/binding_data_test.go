package repair

import (
	"reflect"
	"testing"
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
		{refuseRounding, `{"total":19.99}`, `{"total":19.99}`},
	} {
		if got, err := it.rule([]byte(it.given)); err != nil || string(got) != it.want {
			t.Errorf("%s became %s (%v), want %s", it.given, got, err, it.want)
		}
	}
}

func TestAnItemThatWouldBeRoundedIsRefused(t *testing.T) {
	for _, item := range []string{`{"id":9007199254740993}`, `{"total":[12345678901234567.89]}`} {
		if _, err := refuseRounding([]byte(item)); err == nil {
			t.Errorf("accepted %s", item)
		}
	}
}

func TestSQLArgumentsKeepTheirDigits(t *testing.T) {
	got, err := sqlArguments(`[7, 0.1, 9007199254740992, -9007199254740993, 18446744073709551615, 12345678901234567.89, "a", null]`)
	check(t, err)
	want := []any{7.0, 0.1, uint64(9007199254740992), int64(-9007199254740993), uint64(18446744073709551615), "12345678901234567.89", "a", nil}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %#v", got)
	}
	for _, params := range []string{`{}`, `[1] [2]`, `[1`} {
		if _, err := sqlArguments(params); err == nil {
			t.Errorf("accepted %s", params)
		}
	}
}
