package outrigger

import (
	"cmp"
	"encoding/json"
	"maps"
)

// StreamDeleted is the type of the event that a projection gets when a stream is erased.
const StreamDeleted = "outrigger.stream.deleted"

// Event is a CloudEvent with data of the type D. Use json.RawMessage if the data has several forms,
// and []byte if it is binary.
type Event[D any] struct {
	ID, Source, Type, Subject string
	Data                      D
	// Attributes has all attributes by name, such as "time" and "correlationid".
	Attributes map[string]any
}

// StreamEvent is an event of a stream.
type StreamEvent[D any] struct {
	Event[D]
	// Stream is the id of the stream.
	Stream string
	// Version is the event's number in its stream, from 1.
	Version uint64
}

// envelope is an event whose data is not decoded yet.
type envelope = StreamEvent[json.RawMessage]

func parseEnvelope(encoded []byte) (envelope, error) {
	fields, err := decode[struct {
		ID, Source, Type, Subject string
		StreamVersion             uint64
		Data                      json.RawMessage
		Binary                    json.RawMessage `json:"data_base64"`
	}](encoded, "an event")
	if err != nil {
		return envelope{}, err
	}
	if fields.Data == nil {
		fields.Data = fields.Binary
	}
	attributes, err := decode[map[string]any](encoded, "an event")
	delete(attributes, "data")
	delete(attributes, "data_base64")
	event := Event[json.RawMessage]{fields.ID, fields.Source, fields.Type, fields.Subject, fields.Data, attributes}
	return envelope{event, fields.Subject, fields.StreamVersion}, cmp.Or(err, checkName("the id of an event", event.ID))
}

func decodeEvent[D any](raw envelope) (StreamEvent[D], error) {
	data, err := decode[D](raw.Data, "the data of the event "+raw.ID)
	event := Event[D]{raw.ID, raw.Source, raw.Type, raw.Subject, data, maps.Clone(raw.Attributes)}
	return StreamEvent[D]{event, raw.Stream, raw.Version}, err
}
