"""Confluent's serializers and deserializers with the schema registry: three languages, each with references."""

import base64
import importlib
import json
import os
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path

import google.type.money_pb2
from checks import check, finish
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

RUNTIME = f'http://127.0.0.1:{os.environ["DAPR_HTTP_PORT"]}'
REGISTERED = {'auto.register.schemas': False}
LATEST = {**REGISTERED, 'use.latest.version': True}
ID = 1234567890123456789

PROTOS = {
    'shop/buyer.proto': 'syntax = "proto3"; package shop; message Buyer { string name = 1; }',
    'shop/line.proto': """syntax = "proto3"; package shop;
        import "google/type/money.proto"; import "shop/buyer.proto";
        message Line { google.type.Money unit_price = 1; Buyer gift_for = 2; }""",
    'shop/order.proto': """syntax = "proto3"; package shop;
        import "google/protobuf/timestamp.proto"; import "shop/buyer.proto"; import "shop/line.proto";
        option java_multiple_files = true;
        // What was bought.
        message Order {
          map<string, Line> lines = 3;
          message Refund { int64 order = 1; }
          int64 id = 1;
          optional Buyer buyer = 2 [json_name = "customer"];
          oneof due { google.protobuf.Timestamp at = 4; bool now = 5; }
          reserved 6 to 9;
        }""",
}


def client() -> SchemaRegistryClient:
    """A new one, so that it has nothing cached."""
    return SchemaRegistryClient({'url': f'{RUNTIME}/v1.0-alpha1/schema-registry'})


def context(topic: str) -> SerializationContext:
    return SerializationContext(topic, MessageField.VALUE)


def post(path: str, body: bytes, content_type: str = 'application/json') -> bytes:
    request = urllib.request.Request(RUNTIME + path, body, {'content-type': content_type})
    return urllib.request.urlopen(request).read()


def through(topic: str, payload: bytes) -> bytes:
    """Publishes the payload, and receives it."""
    post(f'/v1.0/publish/pubsub/{topic}', payload, 'application/octet-stream')
    path = f'/v1.0-alpha1/topics/pubsub/{topic}'
    (event,) = json.loads(post(f'{path}/receive', b'{"group": "g", "waitInSeconds": 10}'))['events']
    return base64.b64decode(event['message']['data_base64'])


def refused(code: int, work) -> None:
    try:
        work()
    except SchemaRegistryError as error:
        assert error.error_code == code, error
        return
    raise AssertionError(f'was not refused with {code}')


def avro() -> None:
    def record(name: str, /, **fields: object) -> str:
        listed = [{'name': field, 'type': kind} for field, kind in fields.items()]
        return json.dumps({'type': 'record', 'name': name, 'namespace': 'shop', 'fields': listed})

    def order(*symbols: str) -> Schema:
        state = {'type': 'enum', 'name': 'State', 'symbols': symbols}
        text = record('Order', id='long', state=state, buyer='Buyer', payer=['null', 'shop.Buyer'])
        return Schema(text, 'AVRO', [SchemaReference('shop.Buyer', 'buyer', 1)])

    client().register_schema('buyer', Schema(record('Buyer', name='string'), 'AVRO'))
    value = {'id': ID, 'state': 'NEW', 'buyer': {'name': 'Zoë'}, 'payer': None}
    old, new, topic = order('NEW'), order('NEW', 'PAID'), context('avro')
    written = AvroSerializer(client(), old)(value, topic)
    assert AvroDeserializer(client())(through('avro', written), topic) == value
    assert AvroSerializer(client(), old, conf=REGISTERED)(value, topic) == written

    assert client().test_compatibility('avro-value', new)
    newer = AvroSerializer(client(), new)(value, topic)
    assert AvroSerializer(client(), conf=LATEST)(value, topic) == newer != written
    assert AvroDeserializer(client(), new)(written, topic) == value
    assert not client().test_compatibility('avro-value', order('PAID'))
    refused(409, lambda: client().register_schema('avro-value', order('PAID')))

    assert client().get_referenced_by('buyer') == [int.from_bytes(one[1:5], 'big') for one in (written, newer)]
    refused(42206, lambda: client().delete_subject('buyer'))
    assert client().delete_subject('avro-value') == [1, 2]
    assert client().delete_subject('buyer') == [1]
    assert AvroDeserializer(client())(written, topic) == value


def json_schema() -> None:
    def closed(title: str, **properties: object) -> str:
        rest = {'type': 'object', 'properties': properties, 'additionalProperties': False}
        return json.dumps({'$schema': 'http://json-schema.org/draft-07/schema#', 'title': title, **rest})

    def order(**more: object) -> Schema:
        text = closed('Order', buyer={'$ref': 'buyer.json'}, **more)
        return Schema(text, 'JSON', [SchemaReference('buyer.json', 'buyer.json', 1)])

    client().register_schema('buyer.json', Schema(closed('Buyer', name={'type': 'string'}), 'JSON'))
    value, topic = {'id': ID, 'buyer': {'name': 'Zoë'}}, context('json')
    old, new = order(id={'type': 'integer'}), order(id={'type': 'integer'}, note={'type': 'string'})
    written = JSONSerializer(old, client())(value, topic)
    assert JSONDeserializer(None, schema_registry_client=client())(through('json', written), topic) == value
    assert JSONSerializer(old, client(), conf=REGISTERED)(value, topic) == written
    newer = JSONSerializer(new, client())(value, topic)
    assert JSONSerializer(None, client(), conf=LATEST)(value, topic) == newer != written
    refused(409, lambda: client().register_schema('json-value', order(id={'type': 'string'})))


def compiled():
    """The module that protoc generates for an order."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, 'shop').mkdir()
        for name, text in PROTOS.items():
            Path(folder, name).write_text(text)
        installed = Path(google.type.money_pb2.__file__).parents[2]
        protoc = [sys.executable, '-m', 'grpc_tools.protoc', '-I.', f'-I{installed}', '--python_out=.']
        subprocess.run([*protoc, *PROTOS], cwd=folder, check=True)
        sys.path.append(folder)
        return importlib.import_module('shop.order_pb2')


def protobuf() -> None:
    order = compiled().Order
    value = order(id=ID, buyer={'name': 'Zoë'}, lines={'tea': {'unit_price': {'units': 3}}}, now=True)

    def round_trip(name: str, message, conf: dict) -> None:
        topic = context(name)
        written = ProtobufSerializer(type(message), client(), conf)(message, topic)
        assert ProtobufDeserializer(type(message), {}, client())(through(name, written), topic) == message

    round_trip('proto', value, {})
    round_trip('refunds', order.Refund(order=ID), {})
    assert 'message Order {' in client().get_latest_version('proto-value').schema.schema_str
    ProtobufSerializer(order, client(), {})(value, context('proto'))
    assert client().get_versions('proto-value') == [1]
    post('/v1.0/publish/pubsub/proto', b'{"customer": {"name": "x"}, "lines": {"a": {"unitPrice": {}}}}')

    # Registered as source, as a deployment does; the serializer only has descriptors.
    references = [SchemaReference(name, name, 1) for name in ['shop/buyer.proto', 'shop/line.proto']]
    for topic, conf in [('source', REGISTERED), ('latest', LATEST), ('again', {})]:
        client().register_schema(f'{topic}-value', Schema(PROTOS['shop/order.proto'], 'PROTOBUF', references))
        round_trip(topic, value, conf)
        assert client().get_versions(f'{topic}-value') == [1]
    broken = PROTOS['shop/order.proto'].replace('int64 id', 'string id')
    refused(409, lambda: client().register_schema('proto-value', Schema(broken, 'PROTOBUF', references)))


check('avro', avro)
check('json', json_schema)
check('protobuf', protobuf)
finish()
