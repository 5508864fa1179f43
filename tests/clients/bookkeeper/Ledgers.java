import java.nio.charset.StandardCharsets;
import java.util.Collections;
import org.apache.bookkeeper.client.BookKeeper;
import org.apache.bookkeeper.client.BookKeeper.DigestType;
import org.apache.bookkeeper.client.LedgerEntry;
import org.apache.bookkeeper.client.LedgerHandle;
import org.apache.bookkeeper.conf.ClientConfiguration;

/** BookKeeper's own client. Arguments: the cluster, and a ledger. Copies that to a new ledger, which it leaves open. */
public class Ledgers {
    public static void main(String[] arguments) {
        try {
            ClientConfiguration configuration = new ClientConfiguration().setAddEntryTimeout(60).setReadEntryTimeout(60);
            BookKeeper client = new BookKeeper(configuration.setMetadataServiceUri(arguments[0]));
            long id = Long.parseLong(arguments[1]);
            LedgerHandle from = client.openLedger(id, DigestType.CRC32C, client.getLedgerMetadata(id).get().getPassword());
            LedgerHandle to = client.createLedger(3, 2, 2, DigestType.CRC32C, "secret".getBytes(StandardCharsets.UTF_8));
            for (LedgerEntry entry : Collections.list(from.readEntries(0, from.getLastAddConfirmed()))) {
                to.addEntry(entry.getEntry());
            }
            System.out.println("length " + from.getLength());
            System.out.println("copy " + to.getId());
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }
}
