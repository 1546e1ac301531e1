package org.apache.spark.sql.jobserver

import java.io.File
import java.nio.file.Files
import java.util.concurrent.ConcurrentHashMap

import scala.collection.JavaConverters._
import scala.util.Try

import org.apache.spark.sql.types.DataType

/** What determines a local file: a stored file's line of checksums, and each column's name, type and value if it is missing. */
final case class FileSource(checksumLine: String, columns: Seq[(String, DataType, Option[String])])

/** Shares downloaded files between copies. Each has its own hard link, so a file is erased with its last copy. Thread-safe. */
final class SharedFiles(folder: File) {

  /** Each link by its name, with the name under which the file was downloaded. */
  private val links = new ConcurrentHashMap[String, (LocalFile, String)]

  def add(file: LocalFile): Unit = if (file.source.isDefined) links.putIfAbsent(file.name, file -> file.name)

  def remove(name: String): Unit = links.remove(name)

  /** The same name for all links to one file. */
  def originalOf(name: String): String = Option(links.get(name)).fold(name)(_._2)

  /** New links to the wanted files. Omits those that were just deleted, and all if the file system has no hard links. */
  def link(wanted: Set[FileSource], newFile: () => File): Seq[LocalFile] =
    links.values.asScala.toVector.filter(_._1.source.exists(wanted)).groupBy(_._1.source).values.toVector.flatMap {
      same =>
        val link = newFile()
        val linked =
          same.find(old => Try(Files.createLink(link.toPath, new File(folder, old._1.name).toPath)).isSuccess)
        for ((old, original) <- linked) yield {
          val file = old.copy(name = link.getName)
          links.put(file.name, file -> original)
          file
        }
    }
}
