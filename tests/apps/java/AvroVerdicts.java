import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.avro.AvroRuntimeException;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;
import org.apache.avro.SchemaCompatibility.SchemaCompatibilityType;

/**
 * Prints Apache Avro's verdict on each line of a file: [writer, reader], each a list of schema texts, of which the last
 * refers to those before it.
 */
public class AvroVerdicts {
  public static void main(String[] arguments) throws Exception {
    ObjectMapper json = new ObjectMapper();
    for (String line : Files.readAllLines(Path.of(arguments[0]))) {
      JsonNode pair = json.readTree(line);
      System.out.println(verdict(pair.get(0), pair.get(1)));
    }
  }

  static String verdict(JsonNode writerTexts, JsonNode readerTexts) {
    Schema writer, reader;
    try {
      writer = parse(writerTexts);
      reader = parse(readerTexts);
    } catch (AvroRuntimeException error) {
      return "invalid " + error.getMessage().replace('\n', ' ');
    }
    try {
      var type = SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getType();
      return type == SchemaCompatibilityType.COMPATIBLE ? "compatible" : "incompatible";
    } catch (AvroRuntimeException error) {
      // A field and its alias were both written.
      return "incompatible";
    }
  }

  static Schema parse(JsonNode texts) {
    Schema.Parser parser = new Schema.Parser();
    Schema last = null;
    for (JsonNode text : texts) {
      last = parser.parse(text.asText());
    }
    return last;
  }
}
